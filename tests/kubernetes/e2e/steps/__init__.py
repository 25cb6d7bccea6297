"""The steps, in the order in which they run. Each of `FULL` needs only `install` before it."""

from collections.abc import Callable

from ..scenario import Scenario
from .cloud import blocked_udp, machine_drain, shared_zone
from .lifecycle import full_stop, install, planned_stop, pod_deletion, reinstall, tracking_labels
from .scaling import dedicated_pool, scale_in, scale_out, scale_out_again, scale_out_on_cpu, scale_out_on_latency
from .security import ca_retirement, ca_rotation, certificate_renewal, default_values, intermediate_ca, permissions
from .upgrades import bad_upgrade, configuration_change, missing_image, released_upgrade, upgrade
from .volumes import volume_growth, volume_loss

Step = Callable[[Scenario], None]

# Each of these installs its own release.
STANDALONE: list[Step] = [released_upgrade, machine_drain, blocked_udp, intermediate_ca]
FULL: list[Step] = [
    install,
    permissions,
    upgrade,
    bad_upgrade,
    missing_image,
    pod_deletion,
    tracking_labels,
    shared_zone,
    volume_loss,
    volume_growth,
    scale_out,
    certificate_renewal,
    ca_rotation,
    configuration_change,
    scale_in,
    scale_out_on_cpu,
    scale_out_on_latency,
    scale_out_again,
    dedicated_pool,
    full_stop,
    planned_stop,
    reinstall,
    default_values,
    ca_retirement,
]
SHORT: list[Step] = [
    install,
    permissions,
    upgrade,
    pod_deletion,
    volume_loss,
    scale_out,
    certificate_renewal,
    full_stop,
]
