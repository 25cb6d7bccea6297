"""A relay in front of a node on loopback. It always passes TCP, and UDP on request."""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from ports import free_ports


class Firewall(ExitStack):
    def __init__(self, target: str) -> None:
        super().__init__()
        [port] = free_ports(1)
        self.addr, self.allows_udp = f"127.0.0.1:{port}", False
        self._target = "127.0.0.1", int(target.rpartition(":")[2])
        self._tcp = socket.create_server(("127.0.0.1", port))
        self._udp = socket.socket(type=socket.SOCK_DGRAM)
        self._udp.bind(("127.0.0.1", port))
        self._handlers: dict[socket.socket, Callable[[], object]] = {self._tcp: self._accept, self._udp: self._forward}
        self._flows: dict[object, socket.socket] = {}
        self._stopped = threading.Event()
        thread = threading.Thread(target=self._run)
        thread.start()
        self.callback(thread.join)
        self.callback(self._stopped.set)

    def _run(self) -> None:
        while not self._stopped.is_set():
            for ready in select.select(list(self._handlers), [], [], 0.1)[0]:
                with suppress(OSError):
                    if handler := self._handlers.get(ready):
                        handler()
        for one in self._handlers:
            one.close()

    def _accept(self) -> None:
        with self._tcp.accept()[0] as accepted:
            inner, outer = socket.create_connection(self._target), accepted.dup()
        self._handlers |= {inner: partial(self._copy, inner, outer), outer: partial(self._copy, outer, inner)}

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            if data := source.recv(1 << 16):
                sink.sendall(data)
                return
        for one in source, sink:
            del self._handlers[one]
            one.close()

    def _forward(self) -> None:
        data, sender = self._udp.recvfrom(1 << 16)
        if not self.allows_udp:
            return
        if sender not in self._flows:
            flow = self._flows[sender] = socket.socket(type=socket.SOCK_DGRAM)
            # A send can clear the error that made the socket readable.
            flow.setblocking(False)
            flow.connect(self._target)
            self._handlers[flow] = lambda: self._udp.sendto(flow.recv(1 << 16), sender)
        self._flows[sender].send(data)
