"""The life cycle of one container: start, probes, termination and restarts."""

import math
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from .api import Json, timestamp
from .probe import Probe

# The kubelet waits from 10 s to 5 minutes, which would be most of a test's time.
BACKOFF_SECONDS_MAX = 2
_KILLED = 128 + 9
_GRACE_SECONDS_MIN = 2
# How much of its output a failed container gets as its message.
_MESSAGE_BYTES_MAX, _MESSAGE_LINES_MAX = 2048, 80

type Launch = Callable[[Json], subprocess.Popen[bytes]]


class StartError(Exception):
    """The container cannot start yet. The arguments are the reason and the message for its status."""


class Container:
    def __init__(self, spec: Json, pod: Json, ip: str, log: Path, launch: Launch) -> None:
        self.spec = spec
        self.process: subprocess.Popen[bytes] | None = None
        # Set once the container will not run again.
        self.exit_code: int | None = None
        self.ready = False
        # From a process's first successful readiness probe until it is signalled or exits.
        self.in_service = False
        self.starts = 0
        # Unsuccessful exits, other than by SIGKILL.
        self.crashes = 0
        self._ip, self._log, self._launch = ip, log, launch
        self._log_start = 0
        self._grace_seconds = pod["spec"]["terminationGracePeriodSeconds"]
        self._policy = pod["spec"]["restartPolicy"]
        if self._policy == "Always" and spec not in pod["spec"]["containers"]:
            self._policy = "OnFailure"
        self._state: Json = {"waiting": {"reason": "ContainerCreating"}}
        self._last_state: Json = {}
        self._started = False
        self._start_at, self._kill_at, self._backoff_seconds = 0.0, math.inf, 0

    def step(self) -> None:
        if not self.process:
            if self.exit_code is None:
                self._restart_when_due()
        elif (code := self.process.poll()) is not None:
            self._exited(code if code >= 0 else 128 - code)
        elif time.monotonic() >= self._kill_at:
            self.kill()
        elif self._kill_at == math.inf:
            self._probe()
        elif self._started:
            # Only this probe continues while the container stops.
            self.ready = bool(self._probes["readiness"].poll())

    def stop(self, grace_seconds: float) -> None:
        """Stops the container for good, over the following steps."""
        self._policy = "Never"
        if self.process:
            self._terminate(grace_seconds)
        elif self.exit_code is None:
            never_ran: Json = {"terminated": {"exitCode": _KILLED, "reason": "ContainerStatusUnknown"}}
            if "terminated" not in self._state:
                self._state, self._last_state = self._last_state or never_ran, {}
            self.exit_code = self._state["terminated"]["exitCode"]

    def kill(self) -> None:
        self.in_service = False
        if process := self.process:
            process.kill()

    def status(self) -> Json:
        return {
            "name": self.spec["name"],
            "image": self.spec["image"],
            "ready": self.ready,
            "started": self._started,
            "restartCount": max(self.starts - 1, 0),
            "state": self._state,
            "lastState": self._last_state,
        }

    def _restart_when_due(self) -> None:
        if "terminated" in self._state:
            self._last_state, self._state = self._state, {"waiting": {"reason": "CrashLoopBackOff"}}
        if time.monotonic() >= self._start_at:
            self._start()

    def _start(self) -> None:
        self._log_start = self._log.stat().st_size
        try:
            self.process = self._launch(self.spec)
        except StartError as error:
            self._state = {"waiting": {"reason": error.args[0], "message": error.args[1]}}
            return
        self.starts += 1
        self._kill_at = math.inf
        self._state = {"running": {"startedAt": timestamp()}}
        self._probes = {kind: Probe(self.spec, kind, self._ip) for kind in ("startup", "readiness", "liveness")}

    def _probe(self) -> None:
        verdict = self._probes["liveness" if self._started else "startup"].poll()
        if verdict is False:
            self._terminate(self._grace_seconds)
        elif verdict or self._started:
            self._started = True
            self.ready = bool(self._probes["readiness"].poll())
            self.in_service |= self.ready

    def _terminate(self, grace_seconds: float) -> None:
        self.in_service = False
        if self.process and self._kill_at == math.inf:
            self.process.terminate()
        self._kill_at = min(self._kill_at, time.monotonic() + max(grace_seconds, _GRACE_SECONDS_MIN))

    def _exited(self, code: int) -> None:
        result = {"exitCode": code, "reason": "Error" if code else "Completed", "finishedAt": timestamp()}
        if code and self.spec["terminationMessagePolicy"] == "FallbackToLogsOnError":
            result["message"] = self._end_of_output()
        self._state = {"terminated": self._state["running"] | result}
        self.crashes += code not in (0, _KILLED)
        self.process = None
        self.ready = self.in_service = self._started = False
        if self._policy == "Never" or (self._policy == "OnFailure" and code == 0):
            self.exit_code = code
            return
        if time.monotonic() - self._start_at > BACKOFF_SECONDS_MAX:
            self._backoff_seconds = 0
        self._start_at = time.monotonic() + self._backoff_seconds
        self._backoff_seconds = min(2 * self._backoff_seconds or 1, BACKOFF_SECONDS_MAX)

    def _end_of_output(self) -> str:
        output = self._log.read_bytes()[self._log_start :][-_MESSAGE_BYTES_MAX:]
        return b"".join(output.splitlines(keepends=True)[-_MESSAGE_LINES_MAX:]).decode(errors="replace")
