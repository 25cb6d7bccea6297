"""Python client for Stoa, a low-latency online feature store.

client = stoa.local()
client.apply("shop.yaml")
client.group("shop/products@1").write(frame)
client.view("shop/rank@1").get({"product_id": [1, 2]}).to_pandas()
"""

from . import _native, encoders, types
from ._answer import Answer, Status
from ._buffered_writer import BufferedWriter, FailedRows
from ._client import Client, connect
from ._group import Group
from ._loads import Load
from ._local import LocalClient, local
from ._log import Log
from ._logger import LogCounts, Logger
from ._positions import without_timeline
from ._reports import Applied, BadRow, Change, Consequence, ErasureStatus, KeptDrop, Loss, Plan, Receipt, WriteReport
from ._rollback import RollbackReport
from ._streams import ChangeBatch, Changes, Gap, Scan
from ._view import View
from .definitions import (
    Access,
    Aggregate,
    Check,
    Deprecated,
    Entity,
    EventId,
    EventTime,
    Feature,
    FeatureGroup,
    FeatureView,
    FittedOn,
    Grant,
    Logging,
    Lookup,
    OnDemandFeature,
    Project,
    Quota,
    Role,
    Source,
    ViewFeature,
    to_yaml,
)
from .errors import (
    BadRows,
    BufferedWriteError,
    Conflict,
    Forbidden,
    IncompleteErasure,
    InvalidInput,
    NotFound,
    Overloaded,
    StoaError,
    Unaccepted,
    Unavailable,
)

__version__ = _native.VERSION
__all__ = [
    "Access",
    "Aggregate",
    "Answer",
    "Applied",
    "BadRow",
    "BadRows",
    "BufferedWriteError",
    "BufferedWriter",
    "Change",
    "ChangeBatch",
    "Changes",
    "Check",
    "Client",
    "Conflict",
    "Consequence",
    "Deprecated",
    "Entity",
    "ErasureStatus",
    "EventId",
    "EventTime",
    "FailedRows",
    "Feature",
    "FeatureGroup",
    "FeatureView",
    "FittedOn",
    "Forbidden",
    "Gap",
    "Grant",
    "Group",
    "IncompleteErasure",
    "InvalidInput",
    "KeptDrop",
    "Load",
    "LocalClient",
    "Log",
    "LogCounts",
    "Logger",
    "Logging",
    "Lookup",
    "Loss",
    "NotFound",
    "OnDemandFeature",
    "Overloaded",
    "Plan",
    "Project",
    "Quota",
    "Receipt",
    "Role",
    "RollbackReport",
    "Scan",
    "Source",
    "Status",
    "StoaError",
    "Unaccepted",
    "Unavailable",
    "View",
    "ViewFeature",
    "WriteReport",
    "connect",
    "encoders",
    "local",
    "to_yaml",
    "types",
    "without_timeline",
]
