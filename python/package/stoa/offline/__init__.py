"""History in Delta Lake tables, and the training sets that are built from it.

Callers reach this package through `Group.history` (`_history.py`), `View.training_set`, `View.scoring_set`, `Log` and
the commands in `__main__.py`. Each folder imports only folders that are listed above it:

    _tables     the table format, storage and commits
    _engines    DuckDB and Spark
    _queries    SQL that several folders share
    _erasure    erasing keys from tables
    _archive    the archiver, which fills the tables
    _repair     refills, rebuilds and rollbacks of the online store
    _writes     backfills and offline-only feature groups
    _training   training sets
    _scoring    scoring sets
    _fitting    the constants of encoders
    _logs       training sets, skew and drift from the logs of views

The folders' `__init__.py` files import nothing, so that Arrow, Delta Lake, DuckDB and Spark load only when needed.
"""

import os
from importlib.util import find_spec

from ..errors import StoaError
from ._compat import register_former_modules

if _missing := [name for name in ("deltalake", "duckdb") if find_spec(name) is None]:
    _install = 'pip install "stoa[offline]==0.1.0+featurestore"'
    _message = f"history and training sets need {' and '.join(_missing)}; run: {_install}"
    # A `stoa` command imports this package before its error handler is in place, so it exits with a plain message.
    raise SystemExit(f"stoa: {_message}") if "STOA_OFFLINE_JOB" in os.environ else StoaError(_message)

register_former_modules()
