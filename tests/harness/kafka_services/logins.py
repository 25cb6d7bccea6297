"""Loopback stand-ins for token issuers and credential services, and a listener that records Kafka logins."""

import ssl
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Self
from urllib.parse import parse_qsl, urlsplit

SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = 17, 18, 36


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler: type[StreamRequestHandler]) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


@dataclass
class Request:
    authorization: str
    parameters: dict[str, str]


class Service(_Server):
    """An HTTP server, with TLS if it has a certificate. `answer` returns a status and a body."""

    def __init__(self, answer: Callable[[Request], tuple[int, str]], certificate: Path | None = None) -> None:
        super().__init__(_HttpHandler)
        self.answer = answer
        self.requests: list[Request] = []
        self.url = f"{'https' if certificate else 'http'}://{self.address}"
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)


class _HttpHandler(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        form = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        request = Request(self.headers.get("Authorization", ""), dict(parse_qsl(form or urlsplit(self.path).query)))
        self.server.requests.append(request)
        status, body = self.server.answer(request)
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        pass


class LoginRecorder(_Server):
    """Speaks Kafka's protocol up to a client's OAUTHBEARER message, keeps its fields, and disconnects."""

    def __init__(self) -> None:
        super().__init__(_KafkaHandler)
        self.logins: list[dict[str, str]] = []


class _KafkaHandler(StreamRequestHandler):
    server: LoginRecorder

    def handle(self) -> None:
        while request := self.rfile.read(int.from_bytes(self.rfile.read(4))):
            api = int.from_bytes(request[:2])
            if api == API_VERSIONS:
                versions = {SASL_HANDSHAKE: 1, API_VERSIONS: 3, SASL_AUTHENTICATE: 1}
                body = b"\0\0\4" + b"".join(struct.pack(">hxxhx", *each) for each in versions.items()) + bytes(5)
            elif api == SASL_HANDSHAKE:
                body = struct.pack(">hih", 0, 1, 11) + b"OAUTHBEARER"
            else:
                fields = request.partition(b"n,,")[2].decode().split("\1")
                self.server.logins.append(dict(field.split("=", 1) for field in fields if field))
                return
            self.wfile.write((4 + len(body)).to_bytes(4) + request[4:8] + body)
