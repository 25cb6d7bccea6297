"""`_tied.py PARENT PROGRAM...` executes the program, and has Linux kill it when the thread that started it exits."""

import ctypes
import os
import signal
import sys

_PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    # With a catchable signal, a restarted notebook could find a cluster that is still shutting down. SIGKILL is safe,
    # because acknowledged writes are durable.
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
        sys.exit(f"cannot tie the cluster to this process ({os.strerror(ctypes.get_errno())}); use keep=True")
    if os.getppid() == int(sys.argv[1]):
        os.execv(sys.argv[2], sys.argv[2:])
