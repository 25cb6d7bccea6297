"""Faults for `--inject`. Each breaks a copy of the chart in a way that Kubernetes accepts, and must fail the test."""

import shutil
from pathlib import Path
from typing import NamedTuple


class Fault(NamedTuple):
    # The step that must notice it.
    step: str
    template: str
    old: str
    new: str

    def inject(self, chart: Path, directory: Path) -> Path:
        """Returns the broken copy, in `directory`."""
        copy = directory / "stoa"
        if chart.is_dir():
            shutil.copytree(chart, copy)
        else:
            shutil.unpack_archive(chart, directory)
        path = copy / "templates" / self.template
        assert self.old in path.read_text(), f"{self.template} no longer has {self.old}"
        path.write_text(path.read_text().replace(self.old, self.new))
        return copy


FAULTS = {
    "early_readiness": Fault("slow_start", "_node.tpl", "path: /readyz", "path: /livez"),
    "writable_root": Fault("confinement", "_pod.tpl", "readOnlyRootFilesystem: true", "readOnlyRootFilesystem: false"),
}
