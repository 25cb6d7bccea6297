"""The Apicurio schema registry."""

import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Self

import requests
from confluent_kafka.schema_registry import SchemaRegistryClient

from cluster import until
from kafka_services.downloads import REGISTRY_JAR
from ports import free_ports

API = "/apis/ccompat/v7"


class Registry:
    """Keeps its schemas in memory."""

    def __init__(self, directory: Path) -> None:
        self.dir = directory
        [self.port] = free_ports(1)
        self.origin = f"http://127.0.0.1:{self.port}"
        self.url = self.origin + API
        self.client = SchemaRegistryClient({"url": self.url, "timeout": 90})

    def __enter__(self) -> Self:
        java = ["java", "-Xmx384m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dquarkus.otel.sdk.disabled=true"]
        listen = ["-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={self.port}"]
        # By default, all registries would open the same management port, on every interface.
        listen += ["-Dquarkus.management.host=127.0.0.1", "-Dquarkus.management.port=0"]
        with (self.dir / "registry.log").open("wb") as log:
            self.process = subprocess.Popen(
                [*java, *listen, "-jar", REGISTRY_JAR], cwd=self.dir, stdout=log, stderr=log
            )
        try:
            until("the schema registry", lambda: requests.get(f"{self.url}/subjects", timeout=180).ok, 180)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()


class RegistryProxy(ThreadingHTTPServer):
    """Forwards requests to the registry, unless `failure` holds a status and a body. Status 0 closes the connection."""

    def __init__(self, registry: Registry) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.origin = registry.origin
        self.url = f"http://127.0.0.1:{self.server_port}{API}"
        self.failure: tuple[int, bytes] | None = None
        self.failed_requests = 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: RegistryProxy

    def do_GET(self) -> None:
        if failure := self.server.failure:
            self.server.failed_requests += 1
            status, body = failure
        else:
            accept = {"Accept": self.headers.get("Accept", "*/*")}
            response = requests.get(self.server.origin + self.path, headers=accept, timeout=90)
            status, body = response.status_code, response.content
        if status:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
