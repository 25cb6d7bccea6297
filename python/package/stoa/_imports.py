"""The lock around imports that happen on first use, such as those of pandas and pyarrow.

A process that forks while another thread imports a module leaves that module locked in the child, whose own import
then hangs. Forks therefore wait for this lock.
"""

import os
import threading
from contextlib import suppress
from functools import cache
from importlib import import_module

# These have fork hooks that take locks, and must be registered first so that they run after this wait.
# The second one cannot be imported during interpreter shutdown.
with suppress(RuntimeError):
    import_module("logging")
    import_module("concurrent.futures.thread")

importing = threading.RLock()
os.register_at_fork(before=importing.acquire, after_in_parent=importing.release, after_in_child=importing.release)


@cache
def prepare_conversions() -> None:
    """pyarrow and pandas import more modules on their first conversion. This makes them do so under the lock.

    Never call it while a module is being imported: the holder of the lock may be waiting for that module.
    """
    with importing:
        import_module("pyarrow.compute")
        integers = import_module("pandas").Int64Dtype()
        import_module("pyarrow").table({"x": [0]}).to_pandas(types_mapper=lambda _: integers)
