"""Startup, readiness and liveness probes."""

import ssl
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from .api import Json

# The kubelet does not verify certificates either.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname = False
_TLS.verify_mode = ssl.CERT_NONE


class Probe:
    def __init__(self, container: Json, kind: str, ip: str) -> None:
        self._spec: Json = container.get(f"{kind}Probe", {})
        self._ports = {port.get("name"): port["containerPort"] for port in container.get("ports", [])}
        self._ip = ip
        self._due = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        self._successes = self._failures = 0
        self._verdict = None if self._spec else True

    def poll(self) -> bool | None:
        """Probes if it is time. The verdict is `None` until a threshold has been reached."""
        if self._spec and time.monotonic() >= self._due:
            self._due = time.monotonic() + self._spec["periodSeconds"]
            self._successes, self._failures = (self._successes + 1, 0) if self._passes() else (0, self._failures + 1)
            if self._successes >= self._spec["successThreshold"] or self._failures >= self._spec["failureThreshold"]:
                self._verdict = self._successes > 0
        return self._verdict

    def _passes(self) -> bool:
        action = self._spec.get("tcpSocket") or self._spec["httpGet"]
        port, timeout = self._ports.get(action["port"], action["port"]), self._spec["timeoutSeconds"]
        connection = (
            HTTPSConnection(self._ip, port, timeout=timeout, context=_TLS)
            if action.get("scheme") == "HTTPS"
            else HTTPConnection(self._ip, port, timeout=timeout)
        )
        try:
            with closing(connection):
                connection.connect()
                if "tcpSocket" in self._spec:
                    return True
                connection.request("GET", action["path"])
                return 200 <= connection.getresponse().status < 400
        except OSError, HTTPException:
            return False
