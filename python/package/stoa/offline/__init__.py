"""History in Delta Lake tables, and the training sets that are built from it."""

import os
from importlib.util import find_spec

from ..errors import StoaError

if _missing := [name for name in ("deltalake", "duckdb") if find_spec(name) is None]:
    _install = 'pip install "stoa[offline]==0.1.0+featurestore"'
    _message = f"history and training sets need {' and '.join(_missing)}; run: {_install}"
    # A command of the program gets here before it can catch anything.
    raise SystemExit(f"stoa: {_message}") if "STOA_OFFLINE_JOB" in os.environ else StoaError(_message)
