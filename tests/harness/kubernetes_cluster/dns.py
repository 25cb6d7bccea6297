"""Cluster DNS. There is no kube-proxy, so every Service resolves to its pods, as a headless one does."""

import socket
import struct
from collections.abc import Iterator
from socketserver import BaseRequestHandler, UDPServer

from .api import Json
from .control_plane import ControlPlane
from .network import GATEWAY

_TYPE_A = b"\0\1"
_NO_ERROR, _NO_SUCH_NAME = 0x8580, 0x8583
_HEADER_BYTES = 12


def is_ready(pod: Json) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def server(plane: ControlPlane) -> UDPServer:
    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            query, sender = self.request
            sender.sendto(_answer(plane, query), self.client_address)

    return UDPServer((GATEWAY, 53), Handler)


def _answer(plane: ControlPlane, query: bytes) -> bytes:
    labels, end = [], _HEADER_BYTES
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode().lower())
        end += 1 + length
    found = list(_addresses(plane, labels))
    answers = found if query[end + 1 : end + 3] == _TYPE_A else []
    header = query[:2] + struct.pack("!5H", _NO_ERROR if found else _NO_SUCH_NAME, 1, len(answers), 0, 0)
    # A pointer to the question's name, type A, class IN, no caching, four bytes.
    record = struct.pack("!3HIH", 0xC000 | _HEADER_BYTES, 1, 1, 0, 4)
    return header + query[_HEADER_BYTES : end + 5] + b"".join(record + socket.inet_aton(ip) for ip in answers)


def _addresses(plane: ControlPlane, labels: list[str]) -> Iterator[str]:
    if len(labels) not in (5, 6) or labels[-3:] != ["svc", "cluster", "local"]:
        return
    *host, name, namespace = labels[:-3]
    if not (service := plane.watch("services").get(namespace, name)):
        return
    for pod in plane.watch("pods").items(namespace):
        selected = service["spec"].get("selector", {}).items() <= pod["metadata"].get("labels", {}).items()
        published = is_ready(pod) or service["spec"].get("publishNotReadyAddresses")
        named = not host or (pod["spec"].get("hostname"), pod["spec"].get("subdomain")) == (host[0], name)
        if selected and published and named and "podIP" in pod["status"]:
            yield pod["status"]["podIP"]
