"""One bridge, with a network namespace for each pod."""

import itertools
from ipaddress import IPv4Address

from .tools import run

# The address of the API server, the DNS server and the test itself.
GATEWAY = "10.244.0.1"

_NOWHERE = "10.244.255.254"
_numbers = itertools.count(1)


def create_bridge() -> None:
    # Without a fixed MAC address, a bridge changes its address as pods come and go.
    commands = f"""link set lo up
        link add pods address 02:00:00:00:00:01 type bridge
        address add {GATEWAY}/16 dev pods
        link set pods up"""
    run("ip", "-batch", "-", stdin=commands)


class PodNetwork:
    """A network namespace with an address that no earlier pod had."""

    def __init__(self) -> None:
        number = next(_numbers)
        self._name = f"pod{number}"
        self.ip = str(IPv4Address(GATEWAY) + number)
        self.path = f"/run/netns/{self._name}"
        outside = f"""netns add {self._name}
            link add {self._name} type veth peer name eth0 netns {self._name}
            link set {self._name} master pods up"""
        inside = f"""link set lo up
            address add {self.ip}/16 dev eth0
            link set eth0 up"""
        run("ip", "-batch", "-", stdin=outside)
        run("ip", "-netns", self._name, "-batch", "-", stdin=inside)

    def unplug(self) -> None:
        run("ip", "link", "set", self._name, "down")

    def block_udp(self, port: int) -> None:
        """Routes outgoing datagrams to a neighbor that does not exist, so that they vanish as in a firewall."""
        commands = f"""neighbor replace {_NOWHERE} lladdr 02:00:00:00:00:02 dev eth0
            route replace default via {_NOWHERE} table 1
            rule add ipproto udp dport {port} table 1"""
        run("ip", "-netns", self._name, "-batch", "-", stdin=commands)

    def unblock_udp(self) -> None:
        run("ip", "-netns", self._name, "rule", "delete", "table", "1")

    def close(self) -> None:
        run("ip", "-batch", "-", stdin=f"link delete {self._name}\nnetns delete {self._name}")
