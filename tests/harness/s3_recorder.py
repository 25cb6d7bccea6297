"""An in-memory S3 server on loopback that records requests and can reject or hold them.

It runs in its own process, because deltalake holds the interpreter lock during some requests. The bucket
`locked` requires checksums, as one with a default Object Lock retention does. Like some compatible servers,
it has no bulk deletes.
"""

import json
import os
import re
import subprocess
import sys
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

# Fewer than the 1,000 of S3, so that a test can afford a listing of many pages.
PAGE_KEYS = 250


class Request(NamedTuple):
    method: str
    key: str
    authorization: str
    response_bytes: int
    encryption_key: str | None


class Recorder:
    """Sets the AWS variables of this process."""

    def __init__(self, monkeypatch):
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        self._process = subprocess.Popen([sys.executable, __file__], text=True, **pipes)
        self.endpoint = f"http://127.0.0.1:{int(self._process.stdout.readline())}"
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        variables = {"ENDPOINT_URL": self.endpoint, "ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "test"}
        variables |= {"CONFIG_FILE": os.path.abspath("config"), "SHARED_CREDENTIALS_FILE": os.path.abspath("keys")}
        # Even a client that ignored the switch below could reach no other host.
        variables |= dict.fromkeys(("METADATA_ENDPOINT", "EC2_METADATA_SERVICE_ENDPOINT"), self.endpoint)
        for name, value in (variables | {"EC2_METADATA_DISABLED": "true"}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")

    def take(self, expire=(), together=1, held="_month", throttle=()):
        """The requests since the last call.

        From now on, the requests with the numbers in `expire` get `ExpiredToken`, and those in `throttle` get
        `SlowDown`. Reads of keys that match `held` are answered only once `together` of them are waiting.
        """
        print(json.dumps([list(expire), together, held, list(throttle)]), file=self._process.stdin, flush=True)
        return [Request(*one) for one in json.loads(self._process.stdout.readline())]

    def put(self, key, data):
        """Stores an object of the bucket `bucket` with one request."""
        with closing(HTTPConnection(self.endpoint.removeprefix("http://"))) as connection:
            connection.request("PUT", f"/bucket/{key}", data)
            connection.getresponse().read()

    def close(self):
        self._process.communicate()


class _Server(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects, self.parts, self.requests, self.expire = {}, {}, [], []
        self.held, self.throttle = "_month", []
        self.lock, self.barrier = threading.Lock(), threading.Barrier(1)

    def handle_error(self, *arguments):
        # deltalake abandons reads of its log once it has found what it needs.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*arguments)


class _Handler(BaseHTTPRequestHandler):
    def respond(self):
        url, server = urlsplit(self.path), self.server
        key, query = unquote(url.path)[1:].partition("/")[2], dict(parse_qsl(url.query, keep_blank_values=True))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        method = "LIST" if "list-type" in query else self.command
        if method == "GET" and re.search(server.held, key):
            server.barrier.wait(60)
        with server.lock:
            expired = len(server.requests) in server.expire and (400, "<Error><Code>ExpiredToken</Code></Error>", {})
            throttled = len(server.requests) in server.throttle and (503, "<Error><Code>SlowDown</Code></Error>", {})
            status, data, headers = expired or throttled or self.answer(method, key, query, body)
            encryption_key = self.headers["x-amz-server-side-encryption-aws-kms-key-id"]
            server.requests.append((method, key, self.headers["Authorization"], len(data), encryption_key))
        data = data.encode() if isinstance(data, str) else data
        self.send_response(status)
        headers |= {"Content-Length": len(data), "ETag": '"1"', "Last-Modified": self.date_time_string()}
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"" if method == "HEAD" else data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    def answer(self, method, key, query, body):
        objects, parts = self.server.objects, self.server.parts
        if method == "LIST":
            entries, start = sorted(set(self.listing(query))), int(query.get("continuation-token", 0))
            end = start + PAGE_KEYS
            more = f"<NextContinuationToken>{end}</NextContinuationToken>" if end < len(entries) else ""
            return 200, f"<Result>{''.join(entries[start:end])}{more}</Result>", {}
        if "delete" in query:
            return 405, "<Error><Code>MethodNotAllowed</Code></Error>", {}
        if method == "DELETE":
            objects.pop(key, None)
            return 204, "", {}
        # A part can only have the checksum that its upload has announced.
        checksum = "algorithm" if "uploads" in query else "sha256" if method == "PUT" else None
        if self.path.startswith("/locked/") and checksum and f"x-amz-checksum-{checksum}" not in self.headers:
            return 400, "<Error><Code>InvalidRequest</Code><Message>Object Lock needs a checksum</Message></Error>", {}
        if "uploads" in query:
            parts[key] = {}
        elif "partNumber" in query:
            parts[key][int(query["partNumber"])] = body
        elif method == "POST":
            objects[key] = b"".join(part for _, part in sorted(parts.pop(key).items()))
        elif method == "PUT":
            if self.headers["If-None-Match"] and key in objects:
                return 412, "", {}
            objects[key] = body
        elif key not in objects:
            return 404, "", {}
        elif wanted := self.headers["Range"]:
            first, last = map(int, wanted.removeprefix("bytes=").split("-"))
            return 206, objects[key][first : last + 1], {"Content-Range": f"bytes {first}-{last}/{len(objects[key])}"}
        else:
            return 200, objects[key], {}
        return 200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>", {}

    def listing(self, query):
        prefix = query.get("prefix", "")
        modified = time.strftime("<LastModified>%Y-%m-%dT%H:%M:%SZ</LastModified>", time.gmtime())
        for key, data in self.server.objects.items():
            if key.startswith(prefix) and key > query.get("start-after", ""):
                directory, slash, _ = key.removeprefix(prefix).partition("/")
                if slash and "delimiter" in query:
                    yield f"<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>"
                else:
                    yield f"<Contents><Key>{key}</Key><Size>{len(data)}</Size>{modified}</Contents>"

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    server = _Server()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    for expire, together, held, throttle in map(json.loads, sys.stdin):
        with server.lock:
            print(json.dumps(server.requests), flush=True)
            server.requests, server.expire, server.barrier = [], expire, threading.Barrier(together)
            server.held, server.throttle = held, throttle
