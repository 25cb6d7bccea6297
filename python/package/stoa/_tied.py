"""`_tied.py PROGRAM...` executes the program, and kills it when standard input ends (see `_os.exit_pipe`)."""

import os
import signal
import sys

if __name__ == "__main__":
    program = os.getpid()
    # The child watches, so that the program keeps the process ID that the caller knows.
    if os.fork() == 0:
        while os.read(0, 1):
            pass
        # If the program has exited, its ID may belong to another process.
        if os.getppid() == program:
            # With a catchable signal, a restarted notebook could find a cluster that is still shutting down. SIGKILL is
            # safe, because acknowledged writes are durable.
            os.kill(program, signal.SIGKILL)
        os._exit(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.execv(sys.argv[1], sys.argv[1:])
