"""The invariants that follow from the states of pods: no container fails, and no two zones are down together."""

from kubernetes_cluster.api import Json
from kubernetes_cluster.dns import is_ready

COMPONENT_LABEL = "app.kubernetes.io/component"
KILLED = 128 + 9
_IMAGE_ERRORS = ("ErrImageNeverPull", "ImagePullBackOff", "InvalidImageName")


def component_of(pod: Json) -> str:
    return str(pod["metadata"].get("labels", {}).get(COMPONENT_LABEL, ""))


def uid_of(item: Json) -> str:
    return str(item["metadata"]["uid"])


class Pods:
    """One thread calls `observe`, and another may call the rest."""

    def __init__(self) -> None:
        # By UID, also of deleted pods.
        self.exit_codes: dict[str, int] = {}
        # The UIDs of pods that may exit with `KILLED`.
        self.killed: set[str] = set()
        self._current: dict[str, Json] = {}
        self._members: set[str] = set()

    def named(self, name: str) -> Json | None:
        return self._current.get(name)

    def all(self) -> dict[str, Json]:
        return self._current.copy()

    def of(self, component: str) -> dict[str, Json]:
        return {name: pod for name, pod in self.all().items() if component_of(pod) == component}

    def observe(self, change: str, pod: Json) -> None:
        """Takes the type and the object of a watch event. Raises `AssertionError` if it breaks an invariant."""
        name = pod["metadata"]["name"]
        if change == "DELETED":
            self._current.pop(name, None)
        else:
            self._current[name] = pod
        for container in pod["status"].get("containerStatuses", []):
            self._check_container(pod, container)
        # Scale-in stops the other pods of a zone on purpose.
        if component_of(pod) == "node" and name.endswith("-0") and is_ready(pod):
            self._members.add(name)
        down = sorted(each for each in self._members if each not in self._current or not is_ready(self._current[each]))
        assert len(down) < 2, f"several zones are down: {', '.join(down)}"

    def _check_container(self, pod: Json, container: Json) -> None:
        name = pod["metadata"]["name"]
        assert not container["restartCount"], f"{name} restarted: {container.get('lastState')}"
        waiting = container["state"].get("waiting", {})
        assert waiting.get("reason") not in _IMAGE_ERRORS, f"{name} cannot get its image: {waiting.get('message')}"
        end = container["state"].get("terminated")
        # The kubelet reports this reason for a container that it never started.
        if end and end.get("reason") != "ContainerStatusUnknown":
            assert end.get("reason") != "OOMKilled", f"{name} exceeded its memory limit"
            # A container that outlasts its grace period is killed, so this also checks every SIGTERM.
            allowed = (0, KILLED) if uid_of(pod) in self.killed else (0,)
            assert end["exitCode"] in allowed, f"{name} exited with status {end['exitCode']}: {end}"
            self.exit_codes[uid_of(pod)] = end["exitCode"]
