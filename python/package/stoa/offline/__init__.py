"""History in Delta Lake tables, and the training sets that are built from it."""

from importlib.util import find_spec

from ..errors import StoaError

if _missing := [name for name in ("deltalake", "duckdb") if find_spec(name) is None]:
    raise StoaError(f'history and training sets need {" and ".join(_missing)}; run: pip install "stoa[offline]"')
