"""The steps, in the order in which they run. Each needs only `install` before it."""

from collections.abc import Callable

from ..scenario import Scenario
from .containers import confinement, resource_limits, slow_start
from .data import backup_and_restore, memory_limit
from .lifecycle import certificate_renewal, install, pod_kill, scale_out_and_in, upgrade
from .network import network_policies

ALL: list[Callable[[Scenario], None]] = [
    install,
    confinement,
    resource_limits,
    slow_start,
    network_policies,
    backup_and_restore,
    pod_kill,
    upgrade,
    certificate_renewal,
    scale_out_and_in,
    memory_limit,
]
