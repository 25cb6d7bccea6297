"""`python -m stoa.offline._archive.local_archiver DIRECTORY PID` archives a local cluster until that process exits."""

import os
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from ..._link import Link
from ..._local import HISTORY_DIRECTORY
from ..._settings import dev_cluster_settings
from .archiver import Archiver, Options, start_logging

_INTERVAL_S = 5.0
_WATCH_S = 0.05


def main(directory: Path, cluster: int) -> None:
    def exit_with_cluster() -> None:
        with suppress(OSError):
            while Path(f"/proc/{cluster}/stat").read_text().rpartition(") ")[2][0] != "Z":
                time.sleep(_WATCH_S)
        # As safe as any crash: the nodes retain what was not committed.
        os._exit(0)

    threading.Thread(target=exit_with_cluster, daemon=True).start()
    start_logging()
    if settings := dev_cluster_settings(directory):
        Archiver(Link(settings), Options(str(directory / HISTORY_DIRECTORY), interval=_INTERVAL_S, name="local")).run()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
