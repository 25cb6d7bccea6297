"""Ports for test servers. They are claimed as in `server/runtime/src/local/port.rs`, so suites can run in parallel."""

import os
import random
import socket
import sys
from contextlib import ExitStack, suppress

# Below the ephemeral range, so that no client socket takes the port of a stopped server.
PORTS = range(10_000, 32_000)
# Whether the program under test has the code for macOS (`env/src/os/portable.rs`).
IS_PORTABLE = sys.platform != "linux" or bool(os.environ.get("STOA_TEST_PORTABLE"))
_claims = ExitStack()


def free_ports(count: int) -> list[int]:
    """Ports that are free for TCP and UDP. No other test gets them until this process exits."""
    free = []
    for port in random.SystemRandom().sample(PORTS, 100 * count):
        with suppress(OSError), ExitStack() as claim:
            if IS_PORTABLE:
                claim.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port | 0x8000))
            else:
                claim.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(f"\0stoa-port-{port}")
            with socket.create_server(("127.0.0.1", port)), socket.socket(type=socket.SOCK_DGRAM) as udp:
                udp.bind(("127.0.0.1", port))
            _claims.push(claim.pop_all())
            free.append(port)
        if len(free) == count:
            return free
    raise OSError(f"fewer than {count} ports of {PORTS} are free")
