"""The command `stoa`: the program of this package, which runs definitions by this Python."""

import os
import sys

from ._program import PROGRAM


def main() -> None:
    os.environ.setdefault("STOA_PYTHON", sys.executable)
    os.execv(PROGRAM, ["stoa", *sys.argv[1:]])


if __name__ == "__main__":
    main()
