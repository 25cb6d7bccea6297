"""Files under a directory or an S3 prefix."""

import io
import os
import re
import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import IO, Any
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.fs
from deltalake import DeltaTable
from deltalake.exceptions import DeltaError
from deltalake.fs import DeltaStorageHandler

from ... import _native
from ..._os import sync
from ..._temporary import using_temporary_space
from ...errors import InvalidInput, StoaError, Unavailable
from .s3_options import s3_options

# deltalake panics on these, or reads them as URL syntax.
_FORBIDDEN_ON_S3 = re.compile(r"[][%#?\\^|]")
# deltalake decodes a file URL twice.
_FORBIDDEN_LOCALLY = re.compile(r"\\|%[0-9A-Fa-f]{2}")
_COPY_BYTES = 8 << 20
# Credentials are renewed by this machine's clock, which may be behind the server's.
_RENEWAL_PAUSE_S = 1.0

RangeReader = Callable[[str, int, int], bytes]
"""Takes a path, a start and an end."""


@dataclass(frozen=True)
class Entry:
    path: str
    """Relative to the storage's root."""
    size: int
    modified_s: float


class Storage:
    """`uri` is an absolute path or `s3://BUCKET/PATH`. Methods take paths relative to it, with `/` separators."""

    def __init__(self, location: str | os.PathLike[str]) -> None:
        text = os.fspath(location)
        scheme, separator, rest = text.partition("://")
        self.is_local = not separator or scheme == "file"
        if self.is_local:
            self.uri = os.path.abspath(os.path.expanduser(unquote(rest) if separator else text))
        elif scheme.lower() in ("s3", "s3a") and rest.strip("/"):
            self.uri = "s3://" + rest.strip("/")
        else:
            raise InvalidInput(f"{text} is not a directory or s3://BUCKET/PATH")
        if found := sorted(set((_FORBIDDEN_LOCALLY if self.is_local else _FORBIDDEN_ON_S3).findall(self.uri))):
            raise InvalidInput(f"a Delta Lake path cannot contain {' or '.join(found)}: {self.uri}")

    def __str__(self) -> str:
        return self.uri

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process uses its own credentials."""
        return Storage, (self.uri,)

    def is_same(self, other: Storage) -> bool:
        """Follows symbolic links."""
        if self.is_local and other.is_local:
            return os.path.realpath(self.uri) == os.path.realpath(other.uri)
        return self.uri == other.uri

    def child(self, path: str) -> Storage:
        return Storage(self.uri_of(path))

    def parent(self) -> Storage:
        return Storage(self.uri.rpartition("/")[0] or "/")

    def uri_of(self, path: str) -> str:
        return f"{self.uri}/{path}" if path else self.uri

    @property
    def delta_uri(self) -> str:
        """The `table_uri` for deltalake."""
        return Path(self.uri).as_uri() if self.is_local else self.uri

    @cached_property
    def options(self) -> dict[str, str]:
        """The `storage_options` for deltalake."""
        return {} if self.is_local else s3_options()

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Reports storage failures as `Unavailable`. `FileNotFoundError` passes through."""
        try:
            yield
        except FileNotFoundError, InterruptedError, StoaError:
            raise
        except (OSError, DeltaError) as error:
            # deltalake formats the causes as a colored tree.
            causes = re.sub(r"\s*\n\s*(\x1b\[\d+m)?↳(\x1b\[\d+m)?", ":", str(error).strip())
            raise Unavailable(f"cannot access {self.uri}: {causes}") from error

    def renewing[Result](self, call: Callable[[], Result]) -> Result:
        """Repeats a call once if its credentials had expired. deltalake uses them until their last instant."""
        try:
            return call()
        except (OSError, DeltaError) as error:
            if not has_expired(error):
                raise
        time.sleep(_RENEWAL_PAUSE_S)
        vars(self).pop("_s3", None)
        return call()

    def open(self, path: str) -> pa.NativeFile:
        """Opens a file for random access. On S3, each read is a request; do not let Arrow's threads make it."""
        with self.errors():
            if self.is_local:
                return pa.OSFile(self.uri_of(path))
            return self.renewing(lambda: self._s3.open_input_file(path))

    def read(self, path: str) -> bytes:
        with self.errors():
            if self.is_local:
                return Path(self.uri, path).read_bytes()
            return bytes(self.renewing(lambda: self._s3._handler.open_input_file(path).read()))

    def download(self, path: str, local_path: str) -> None:
        def copy() -> None:
            with using_temporary_space(), self.open(path) as source, open(local_path, "wb") as target:
                shutil.copyfileobj(source, target, _COPY_BYTES)

        with self.errors():
            self.renewing(copy)

    def range_reader(self, table: DeltaTable | None, sizes: Mapping[str, int]) -> RangeReader:
        """Reads byte ranges from any thread, over the connections of the table at this location if it is given.

        Knowing the sizes saves a request per file, during which deltalake would hold the interpreter lock.
        """
        if table is None:
            shared: Any = DeltaStorageHandler(self.uri, self.options, dict(sizes))
        else:
            shared = DeltaStorageHandler.from_table(table._table, self.options, dict(sizes))

        def read(path: str, start: int, end: int) -> bytes:
            first_attempt = iter([shared])
            return self.renewing(lambda: _read_range(next(first_attempt, None) or self._s3, path, start, end))

        return read

    def write(self, path: str, data: bytes | IO[bytes]) -> None:
        """Stores a file atomically and durably."""
        source = io.BytesIO(data) if isinstance(data, bytes) else data
        with self.errors():
            if not self.is_local:
                start = source.tell()
                self.renewing(lambda: self._upload(path, source, start))
                return
            target = Path(self.uri, path)
            self.make_directory(os.path.dirname(path))
            partial = target.with_name(f".stoa-partial-{uuid.uuid4().hex}")
            try:
                with partial.open("wb") as file:
                    shutil.copyfileobj(source, file, _COPY_BYTES)
                sync_path(partial)
                partial.rename(target)
            finally:
                partial.unlink(missing_ok=True)
            sync_path(target.parent)

    def make_directory(self, path: str = "") -> None:
        if self.is_local:
            directory = Path(self.uri, path)
            for missing in reversed([one for one in (directory, *directory.parents) if not one.is_dir()]):
                missing.mkdir(exist_ok=True)
                sync_path(missing.parent)

    def sync(self, path: str) -> None:
        """Makes a file that deltalake wrote durable, if it exists."""
        if self.is_local:
            with suppress(FileNotFoundError):
                sync_path(Path(self.uri, path))
                sync_path(Path(self.uri, path).parent)

    def list(self, directory: str = "") -> list[Entry]:
        """All files under a directory, at any depth."""
        with self.errors():
            if not self.is_local:
                selector = pyarrow.fs.FileSelector(directory, True, True)
                found = self.renewing(lambda: self._s3.get_file_info_selector(selector))
                return [Entry(one.path, one.size, one.mtime.timestamp()) for one in found if one.is_file]
            entries = []
            for parent, _, names in os.walk(Path(self.uri, directory), onerror=_unless_missing):
                for file in (Path(parent, name) for name in names):
                    with suppress(FileNotFoundError):
                        status = file.stat()
                        entries.append(Entry(str(file.relative_to(self.uri)), status.st_size, status.st_mtime))
            return entries

    def sizes_after(self, directory: str, name: str) -> dict[str, int] | None:
        """On S3, the sizes by path of the files in a directory whose names sort after `name`.

        None with the credentials of a profile. Only deltalake can use those, and it always lists from the start.
        """
        try:
            return {f"{directory}/{later}": size for later, size in _native.list_after(self.uri_of(directory), name)}
        except InvalidInput:
            return None

    def delete(self, path: str) -> None:
        """Deletes a file, if it exists."""
        with suppress(FileNotFoundError), self.errors():
            if self.is_local:
                os.unlink(self.uri_of(path))
            else:
                self.renewing(lambda: self._s3.delete_file(path))

    def _upload(self, path: str, source: IO[bytes], start: int) -> None:
        source.seek(start)
        # The public method wraps this in a pyarrow file, which passes it buffers that it rejects.
        upload = self._s3._handler.open_output_stream(path, None)
        shutil.copyfileobj(source, upload, _COPY_BYTES)
        # The object is not closed after an error, because closing publishes it.
        upload.close()

    @cached_property
    def _s3(self) -> Any:
        return DeltaStorageHandler(self.uri, self.options)


def has_expired(error: Exception) -> bool:
    """Whether S3 may have rejected temporary credentials. The response to a HEAD request has no error code."""
    return bool(re.search(r"ExpiredToken|\bHEAD\b.*400 Bad Request", str(error), re.DOTALL))


def _read_range(handler: Any, path: str, start: int, end: int) -> bytes:
    file = handler._handler.open_input_file(path)
    file.seek(start)
    return bytes(file.read(end - start))


def sync_path(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


def _unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
