"""Makes requests from inside a pod, as the argument of `python3 -c`.

`reach HOST tcp:PORT|udp:PORT...` prints those of the ports that answer.
`repeat HTTPS_HOST NATIVE_HOST` prints a line for each request, which starts with `ok` or `failed`.
"""

import http.client
import json
import os
import socket
import ssl
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import compress

_SECONDS_MAX = 20
_ATTEMPTS = 4
_REPEAT_SECONDS_MAX = 3600


def tcp(host: str, port: int) -> None:
    socket.create_connection((host, port), _SECONDS_MAX).close()


def udp(host: str, port: int) -> None:
    """A QUIC server answers a packet of an unknown version with its own versions (RFC 9000, section 6.1)."""
    packet = b"\xc0\x1a\x2a\x3a\x4a" + b"\x08" + os.urandom(8) + b"\x08" + os.urandom(8)
    family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as sender:
        sender.connect(address)
        sender.settimeout(_SECONDS_MAX / _ATTEMPTS)
        # As with QUIC, all attempts come from one port, so kube-proxy sends them to the same pod.
        for _ in range(_ATTEMPTS):
            sender.send(packet.ljust(1200, b"\0"))
            with suppress(TimeoutError):
                if sender.recv(1500)[1:5] == bytes(4):
                    return
    raise TimeoutError("no version negotiation")


def read(host: str) -> None:
    """Reads a row of the workload on a new connection."""
    tls = ssl.create_default_context(cafile="/certs/https-ca.pem")
    # The kubelet may switch this link between the reads of the two files.
    files = os.path.realpath("/certs/..data")
    tls.load_cert_chain(f"{files}/client-app.pem", f"{files}/client-app.key")
    with closing(http.client.HTTPSConnection(host, 8080, context=tls, timeout=2 * _SECONDS_MAX)) as connection:
        headers = {"Stoa-Deadline-Ms": str(1000 * _SECONDS_MAX)}
        connection.request("GET", "/v1/views/shared/lookup@1/row?id=1", headers=headers)
        response = connection.getresponse()
        body = response.read()
    if response.status != 200 or not json.loads(body)["complete"]:
        raise OSError(f"status {response.status}: {body!r}")


def reach(host: str, *ports: str) -> None:
    def answers(each: str) -> bool:
        protocol, port = each.split(":")
        with suppress(OSError):
            {"tcp": tcp, "udp": udp}[protocol](host, int(port))
            return True
        return False

    # Each blocked port takes the whole timeout.
    with ThreadPoolExecutor(len(ports)) as threads:
        print(*compress(ports, threads.map(answers, ports)))


def repeat(https_host: str, native_host: str) -> None:
    requests: dict[str, Callable[[], None]] = {
        "https": lambda: read(https_host),
        "tcp": lambda: tcp(native_host, 7001),
        "udp": lambda: udp(native_host, 7001),
    }
    end = time.monotonic() + _REPEAT_SECONDS_MAX
    while time.monotonic() < end:
        for name, request in requests.items():
            try:
                request()
                print("ok", name, flush=True)
            except (OSError, http.client.HTTPException) as error:
                print("failed", name, time.strftime("%X"), repr(error), flush=True)
        time.sleep(1)


if __name__ == "__main__":
    if sys.argv[1] == "reach":
        reach(*sys.argv[2:])
    else:
        repeat(*sys.argv[2:])
