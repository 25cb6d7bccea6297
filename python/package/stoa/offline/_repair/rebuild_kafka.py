"""Reads the topics of a feature group's sources for a rebuild. connectors/kafka/src/export.rs is the other side."""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from typing import Any

import pyarrow as pa

from ... import _native
from ..._arrow import record_batch
from ..._program import PROGRAM
from ..._settings import Settings
from ...errors import InvalidInput, StoaError


@dataclass(frozen=True)
class KafkaSummary:
    """What has been read so far. See `Summary` in export.rs."""

    records: int = 0
    dead_letters: int = 0
    streams: dict[str, int] = field(default_factory=dict)
    deleted: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    other_stream_us: int | None = None
    checkpoints: list[str] = field(default_factory=list)


def default_reader(settings: Settings, group: str) -> dict[str, Any]:
    """The part of a job that server/cli/src/kafka/ingest.rs takes from the environment for `stoa apply`."""
    variables = {
        "brokers": "STOA_KAFKA_BROKERS",
        "schema_registry": "STOA_SCHEMA_REGISTRY",
        "config_file": "STOA_KAFKA_CONFIG",
    }
    kafka = {name: os.environ.get(variable) or None for name, variable in variables.items()}
    reader = {"command": {"kind": "rebuild", "group": group}, "kafka": {**kafka, "properties": []}}
    beside = PROGRAM.with_name("stoa-ingest")
    program = os.environ.get("STOA_INGEST_PROGRAM") or (str(beside) if beside.is_file() else beside.name)
    return {"reader": reader | {"cluster": asdict(settings)}, "program": program}


class KafkaReader:
    """The program exits when its input closes, so it does not outlive a killed rebuild."""

    def __init__(self, job: Mapping[str, Any], group: _native.Group, request: Mapping[str, Any]) -> None:
        self.summary, self._request, self._rows = KafkaSummary(), json.dumps(request), _native.BackfillRows(group, 1)
        with ExitStack() as stack:
            self._errors = stack.enter_context(tempfile.TemporaryFile("w+", errors="replace"))
            environment, pipe = os.environ | {"STOA_INGEST_JOB": json.dumps(job["reader"])}, subprocess.PIPE
            try:
                process = subprocess.Popen(
                    [job["program"]], stdin=pipe, stdout=pipe, stderr=self._errors, env=environment
                )
            except FileNotFoundError:
                raise InvalidInput(f"reading Kafka needs the program {job['program']}, as `stoa ingest` does") from None
            stack.enter_context(suppress(BrokenPipeError))
            self._process = stack.enter_context(process)
            stack.callback(process.kill)
            self._stack = stack.pop_all()

    def read(self) -> Iterator[pa.Table]:
        """The events since the last call, up to the present, without erased ones. Updates `summary` at the end."""
        requests, output = self._process.stdin, self._process.stdout
        assert requests and output
        with suppress(BrokenPipeError):
            requests.write(f"{self._request}\n".encode())
            requests.flush()
        self._request = ""
        while (line := output.readline()).endswith(b"\n"):
            if "bytes" not in (message := json.loads(line)):
                self.summary = KafkaSummary(**message)
                return
            if len(batch := output.read(message["bytes"])) == message["bytes"]:
                yield from (pa.Table.from_batches([record_batch(buffers)]) for _, buffers in self._rows.convert(batch))
        status = self._process.wait()
        self._errors.seek(0)
        raise StoaError(self._errors.read().strip().removeprefix("stoa: ") or f"stoa-ingest ended with status {status}")

    def close(self) -> None:
        self._stack.close()
