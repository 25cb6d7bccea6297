"""`_tied.py PARENT PROGRAM...` becomes the program, which Linux kills when the thread that started it is gone."""

import ctypes
import os
import signal
import sys

_PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    # Not a gentler signal: a restarted notebook must not find a cluster that is about to end. What was written is safe.
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
        sys.exit(f"cannot tie the cluster to this process ({os.strerror(ctypes.get_errno())}); use keep=True")
    if os.getppid() == int(sys.argv[1]):
        os.execv(sys.argv[2], sys.argv[2:])
