"""The steps, in the order in which they run. Each needs only `install` before it."""

from collections.abc import Callable

from ..scenario import Scenario
from .lifecycle import full_stop, install, planned_stop, pod_deletion, reinstall
from .scaling import dedicated_pool, scale_in, scale_out, scale_out_again
from .security import ca_retirement, ca_rotation, certificate_renewal, default_values, permissions
from .upgrades import bad_upgrade, configuration_change, missing_image, upgrade
from .volumes import volume_growth, volume_loss

Step = Callable[[Scenario], None]

FULL: list[Step] = [
    install,
    permissions,
    upgrade,
    bad_upgrade,
    missing_image,
    pod_deletion,
    volume_loss,
    volume_growth,
    scale_out,
    certificate_renewal,
    ca_rotation,
    configuration_change,
    scale_in,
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
    bad_upgrade,
    pod_deletion,
    volume_loss,
    scale_out,
    scale_in,
    certificate_renewal,
    full_stop,
]
