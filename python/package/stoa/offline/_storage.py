"""Files under a directory or an S3 prefix."""

import io
import os
import re
import shutil
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import IO, Any
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.fs
from deltalake.exceptions import DeltaError
from deltalake.fs import DeltaStorageHandler

from .. import _native
from ..errors import InvalidInput, StoaError, Unavailable

# deltalake panics on these, or reads them as URL syntax.
_FORBIDDEN = "[]%#?\\^|"
_COPY_BYTES = 8 << 20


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
        if found := sorted(set(self.uri) & set(_FORBIDDEN)):
            raise InvalidInput(f"a Delta Lake path cannot contain {' or '.join(found)}: {self.uri}")

    def __str__(self) -> str:
        return self.uri

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process uses its own credentials."""
        return Storage, (self.uri,)

    def child(self, path: str) -> "Storage":
        return Storage(self.uri_of(path))

    def parent(self) -> "Storage":
        return Storage(self.uri.rpartition("/")[0] or "/")

    def uri_of(self, path: str) -> str:
        return f"{self.uri}/{path}" if path else self.uri

    @property
    def delta_uri(self) -> str:
        """The `table_uri` for deltalake."""
        return self.uri

    @cached_property
    def options(self) -> dict[str, str]:
        """The `storage_options` for deltalake."""
        return {} if self.is_local else _native.s3_options(list(os.environ.items()))

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Reports storage failures as `Unavailable`. `FileNotFoundError` passes through."""
        try:
            yield
        except (FileNotFoundError, InterruptedError, StoaError):
            raise
        except (OSError, DeltaError) as error:
            # deltalake draws the causes as a coloured tree.
            causes = re.sub(r"\s*\n\s*(\x1b\[\d+m)?↳(\x1b\[\d+m)?", ":", str(error).strip())
            raise Unavailable(f"cannot access {self.uri}: {causes}") from error

    def open(self, path: str) -> pa.NativeFile:
        """Opens a file for random access. On S3, do not let Arrow read it from its own threads."""
        with self.errors():
            return pa.OSFile(self.uri_of(path)) if self.is_local else self._s3.open_input_file(path)

    def read(self, path: str) -> bytes:
        with self.errors(), self.open(path) as file:
            return bytes(file.read())

    def write(self, path: str, data: bytes | IO[bytes]) -> None:
        """Stores a file atomically and durably."""
        source = io.BytesIO(data) if isinstance(data, bytes) else data
        with self.errors():
            if not self.is_local:
                # The public method wraps this in a pyarrow file, which passes it buffers that it rejects.
                upload = self._s3._handler.open_output_stream(path, None)
                shutil.copyfileobj(source, upload, _COPY_BYTES)
                # Not after an error, since closing publishes the object.
                upload.close()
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
                found = self._s3.get_file_info_selector(pyarrow.fs.FileSelector(directory, True, True))
                return [Entry(one.path, one.size, one.mtime.timestamp()) for one in found if one.is_file]
            entries = []
            for parent, _, names in os.walk(Path(self.uri, directory), onerror=_unless_missing):
                for file in (Path(parent, name) for name in names):
                    with suppress(FileNotFoundError):
                        status = file.stat()
                        entries.append(Entry(str(file.relative_to(self.uri)), status.st_size, status.st_mtime))
            return entries

    def delete(self, path: str) -> None:
        """Deletes a file, if it exists."""
        with suppress(FileNotFoundError), self.errors():
            if self.is_local:
                os.unlink(self.uri_of(path))
            else:
                self._s3.delete_file(path)

    @cached_property
    def _s3(self) -> Any:
        return DeltaStorageHandler(self.uri, self.options)


def sync_path(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
