"""Imports container images into a disk, so that the machines that boot from it need no registry."""

import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kubernetes_cluster.tools import tail

from . import qemu

_SECONDS_MAX = 1800
# The last output of `guest/import-images.sh`. QEMU exits with status 0 after a failure too.
_SUCCESS = "All images are imported"


def import_images(cache: Path, disk: Path, images: Sequence[Path]) -> None:
    """Boots a machine without a network. `images` are files for `docker load`."""
    log = cache / "logs/images.log"
    with tempfile.NamedTemporaryFile() as archive, log.open("wb") as output:
        qemu.write_archive(Path(archive.name), "import-images.sh", {})
        command = qemu.command(cache, qemu.drive(disk, "cache=unsafe"), Path(archive.name))
        for image in images:
            command += ["-drive", qemu.drive(image, "readonly=on")]
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=_SECONDS_MAX)
    assert _SUCCESS in log.read_text(errors="replace"), f"the import failed. {log} ends with:\n{tail(log)}"
