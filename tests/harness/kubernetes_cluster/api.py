"""A minimal client of the Kubernetes API."""

import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

from .network import GATEWAY

PORT = 6443

Json = dict[str, Any]


class ApiError(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


REQUEST_ERRORS = (ApiError, HTTPException, OSError)


def path_of(resource: str, item: Json) -> str:
    """The path of a namespaced object of the core API group."""
    return f"/api/v1/namespaces/{item['metadata']['namespace']}/{resource}/{item['metadata']['name']}"


def timestamp() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Api:
    def __init__(self, ca: Path, token: str) -> None:
        self._tls = ssl.create_default_context(cafile=ca)
        self._token = token

    def get(self, path: str) -> Json:
        return self.request("GET", path)

    def create(self, path: str, body: Json) -> Json:
        return self.request("POST", path, body)

    def patch(self, path: str, body: Json) -> Json:
        """Applies a strategic merge patch."""
        return self.request("PATCH", path, body)

    def delete(self, path: str, **options: Any) -> Json:
        return self.request("DELETE", path, options)

    def request(self, method: str, path: str, body: Json | None = None) -> Json:
        with self.open(method, path, body) as response:
            return dict(json.load(response))

    @contextmanager
    def open(self, method: str, path: str, body: Json | None = None) -> Iterator[HTTPResponse]:
        media = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": media}
        with closing(HTTPSConnection(GATEWAY, PORT, context=self._tls, timeout=120)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            if response.status >= 400:
                raise ApiError(response.status, f"{method} {path}: {response.read().decode()}")
            yield response


class Informer:
    """A copy of one collection that a watch keeps current, so that polling it costs no requests."""

    def __init__(self, api: Api, path: str, stopped: Callable[[], bool]) -> None:
        self._api, self._path, self._stopped = api, path, stopped
        self._list()
        threading.Thread(target=self._run, daemon=True).start()

    def get(self, namespace: str | None, name: str) -> Json | None:
        return self._items.get((namespace, name))

    def items(self, namespace: str | None = None) -> list[Json]:
        return [item for key, item in self._items.copy().items() if namespace in (None, key[0])]

    def _run(self) -> None:
        while not self._stopped():
            with suppress(*REQUEST_ERRORS, json.JSONDecodeError):
                self._watch(self._list())
            time.sleep(0.2)

    def _list(self) -> str:
        listed = self._api.get(self._path)
        self._items: dict[tuple[str | None, str], Json] = {_key(item): item for item in listed["items"]}
        return str(listed["metadata"]["resourceVersion"])

    def _watch(self, version: str) -> None:
        with self._api.open("GET", f"{self._path}?watch=true&resourceVersion={version}") as response:
            for change in map(json.loads, response):
                if change["type"] == "ERROR":
                    return
                if change["type"] == "DELETED":
                    self._items.pop(_key(change["object"]), None)
                else:
                    self._items[_key(change["object"])] = change["object"]


def _key(item: Json) -> tuple[str | None, str]:
    return item["metadata"].get("namespace"), item["metadata"]["name"]
