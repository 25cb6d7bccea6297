"""The invariant that nodes of two zones are never down together, judged from the processes themselves."""

from harness.pod import Pod
from harness.tools import wait_for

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
        for name in stopped:
            if self._was_removed(self._members[name]):
                del self._members[name]
        down = sorted(self._members.keys() - up.keys())
        zones = {label(self._members[name], "stoa.internal/zone") for name in down}
        assert len(zones) < 2, f"{len(zones)} zones are down: {', '.join(down)}"

    def _was_removed(self, pod: Pod) -> bool:
        if pod.name.endswith("-0"):
            return False
        nodes = wait_for("the list of nodes", self._release.members, 60)["nodes"]
        env = {each["name"]: each.get("value") for each in pod.containers[0].spec["env"]}
        number = int(env["STOA_FIRST_NODE"]) + 3 * int(pod.name.rpartition("-")[2])
        return all(node["node"] != number for node in nodes)
