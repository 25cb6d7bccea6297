"""A server on loopback that stands for an issuer or a collector."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread


@contextmanager
def serving(answer: Callable[[str, str, Message, bytes], object]) -> Iterator[str]:
    """Gives its address. `answer` gets that, and the path, headers and body of each request, and gives JSON.

    For a status other than 200, it returns a tuple of the status and the JSON.
    """

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = answer(url, self.path, self.headers, self.rfile.read(int(self.headers.get("content-length", 0))))
            status, body = body if isinstance(body, tuple) else (200, body)
            self.wfile.write(b"HTTP/1.1 %d Mock\r\nconnection: close\r\n\r\n" % status + json.dumps(body).encode())

        do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield url
        finally:
            server.shutdown()
