"""Services and network policies."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.scenario import say
from e2e.workload import PORT as WORKLOAD_PORT

from .. import network_client
from ..applications import CLIENT_LABELS, WORKLOAD, application
from ..pods import COMPONENT_LABEL
from ..release import HTTPS_PORT, NATIVE_PORT
from ..scenario import Scenario

_CLIENT = ("python3", "-c", Path(network_client.__file__).read_text())
_NATIVE = {f"tcp:{NATIVE_PORT}", f"udp:{NATIVE_PORT}"}
_HTTPS = {f"tcp:{HTTPS_PORT}"}
# A cluster that has not applied a policy by then is taken to have no controller for them.
_ENFORCEMENT_SECONDS_MAX = 30


def network_policies(test: Scenario) -> None:
    """Only the listed clients reach the native port, if the cluster enforces policies."""
    name = "outsider"
    node = test.pods.of("node")["stoa-shared-a-0"]["status"]["podIP"]
    with application(test, name, ["sleep", "infinity"], {}):
        if not _enforces_policies(test, name):
            say("   SKIPPED: this cluster does not enforce network policies")
            return
        reached = _reach(test, name, node, _NATIVE | _HTTPS)
        assert reached == _HTTPS, f"a pod that is no client reaches {sorted(reached)}"
        test.namespace.kubectl("label", "pod", name, *(f"{key}={value}" for key, value in CLIENT_LABELS.items()))
        test.wait("the new client to reach the native port", lambda: _reach(test, name, node, _NATIVE) == _NATIVE)


@contextmanager
def requests_through_services(test: Scenario) -> Iterator[None]:
    """No request to a Service's address may fail during the block.

    The chart's Service for the native port is headless, so this adds one that kube-proxy serves.
    """
    name, service = "service-client", "native"
    ports = [{"name": protocol.lower(), "port": NATIVE_PORT, "protocol": protocol} for protocol in ("TCP", "UDP")]
    spec = {"selector": {COMPONENT_LABEL: "node"}, "ports": ports}
    test.namespace.create({"apiVersion": "v1", "kind": "Service", "metadata": {"name": service}, "spec": spec})

    def results() -> list[str]:
        return test.namespace.kubectl("logs", name).splitlines()

    def first_round() -> int | None:
        """The number of results up to the first three successes in a row."""
        lines = results()
        rounds = (end for end in range(3, len(lines) + 1) if all(each[:2] == "ok" for each in lines[end - 3 : end]))
        return next(rounds, None)

    with application(test, name, [*_CLIENT, "repeat", "stoa", service], CLIENT_LABELS):
        start = test.wait("the Services to answer", first_round)
        yield
        lines = results()[start:]
        failed = [line for line in lines if not line.startswith("ok")]
        assert lines and not failed, f"{len(failed)} of {len(lines)} requests through Services failed: {failed[:10]}"
        say(f"   {len(lines)} requests through Services succeeded")


def _enforces_policies(test: Scenario, source: str) -> bool:
    """Tries a policy of its own, so that a mistake in the chart's cannot cause a skip."""
    target, ports = test.pods.all()[WORKLOAD]["status"]["podIP"], {f"tcp:{WORKLOAD_PORT}"}
    test.wait("the workload's port to be reachable", lambda: _reach(test, source, target, ports))
    spec = {"podSelector": {"matchLabels": {"application": WORKLOAD}}, "policyTypes": ["Ingress"]}
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": spec}
    test.namespace.create(policy)
    is_blocked = test.poll(lambda: not _reach(test, source, target, ports), _ENFORCEMENT_SECONDS_MAX)
    test.namespace.kubectl("delete", "networkpolicy", "deny")
    return bool(is_blocked)


def _reach(test: Scenario, source: str, host: str, ports: set[str]) -> set[str]:
    return set(test.namespace.execute(source, *_CLIENT, "reach", host, *ports).split())
