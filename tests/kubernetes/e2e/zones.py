"""The invariant that nodes of two zones are never down together, checked by observing the processes."""

from kubernetes_cluster.pod import Pod
from kubernetes_cluster.tools import wait_for

from .release import Release, label


class ZoneMonitor:
    """A node is down from the moment its process is signalled or exits until a new one passes its readiness probe.

    It counts from the first time it is ready, and until Stoa no longer lists it.
    """

    def __init__(self, release: Release) -> None:
        self.paused = False
        self._release = release
        self._members: dict[str, Pod] = {}
        self._up: set[str] = set()

    def sample(self) -> None:
        paused = self.paused
        up = {name: pod for name, pod in self._release.pods().items() if pod.containers[0].in_service}
        stopped, self._up = self._up - up.keys(), set(up)
        self._members |= up
        if paused or self.paused:
            return
        self._forget_removed(stopped)
        if len(self._zones_down()) > 1:
            # The node that was asked may not have heard of a removal yet.
            self._forget_removed(self._down())
        assert len(self._zones_down()) < 2, f"several zones are down: {', '.join(sorted(self._down()))}"

    def _down(self) -> set[str]:
        return self._members.keys() - self._up

    def _zones_down(self) -> set[str]:
        return {label(self._members[name], "stoa.internal/zone") for name in self._down()}

    def _forget_removed(self, names: set[str]) -> None:
        for name in names:
            if self._was_removed(self._members[name]):
                del self._members[name]

    def _was_removed(self, pod: Pod) -> bool:
        if pod.name.endswith("-0"):
            return False
        nodes = wait_for("the list of nodes", self._release.members, 60)["nodes"]
        env = {each["name"]: each.get("value") for each in pod.containers[0].spec["env"]}
        number = int(env["STOA_FIRST_NODE"]) + 3 * int(pod.name.rpartition("-")[2])
        return all(node["node"] != number for node in nodes)
