"""The `stoa` command. Runs the bundled binary, which evaluates Python definitions with this interpreter."""

import os
import sys

from ._program import PROGRAM


def main() -> None:
    os.environ.setdefault("STOA_PYTHON", sys.executable)
    os.execv(PROGRAM, ["stoa", *sys.argv[1:]])


if __name__ == "__main__":
    main()
