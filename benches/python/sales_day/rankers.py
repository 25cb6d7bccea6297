"""Runs a ranker process, and loads its recording.

A ranker's arguments are VIEW CANDIDATES FEATURES REQUESTS RECORDS. It cycles through the file REQUESTS, which has a
customer and the candidate products for each read, as little-endian int64. It writes a `RECORD` for each read, in order.
It logs the rows `shop.SHOWN` of each response with the request ID NAME-DUE, and records whether they were sampled.
Each line of its standard input sets the microseconds between reads. When the input ends, it prints the number of rows
that its logger has dropped, and exits.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE, Popen

import numpy as np

from .model import SECOND, Rows
from .shop import CANDIDATES, FEATURES, VIEW, Array

HEADER = ("due", "sent", "done", "failed", "sampled")
RECORD = np.dtype([*((name, "<i8") for name in HEADER), ("values", "<f4", (CANDIDATES, len(FEATURES)))])


@dataclass(frozen=True)
class Recording:
    name: str
    requests: Array
    records: Array
    dropped_log_rows: int = 0

    def answered(self) -> Array:
        return np.flatnonzero(self.records["failed"] == 0)

    def rows(self, reads: Array) -> Rows:
        requests, records = self.requests[reads % len(self.requests)], self.records[reads]
        return Rows(
            customer=requests[:, 0].repeat(CANDIDATES),
            product=requests[:, 1:].ravel(),
            sent=records["sent"].repeat(CANDIDATES),
            done=records["done"].repeat(CANDIDATES),
            values={name: records["values"][:, :, at].ravel() for at, name in enumerate(FEATURES)},
        )


class Ranker:
    def __init__(self, name: str, command: Sequence[str], env: Mapping[str, str], requests: Array, work: Path) -> None:
        self._name, self._requests = name, requests
        plan, self._records, log = (work / f"ranker-{name.lower()}.{kind}" for kind in ("requests", "records", "log"))
        requests.astype("<i8").tofile(plan)
        arguments = map(str, (*command, VIEW, CANDIDATES, len(FEATURES), plan, self._records))
        with log.open("w") as file:
            self.process = Popen(
                list(arguments), env=env, stdin=PIPE, stdout=PIPE, stderr=file, text=True, process_group=0
            )

    def set_rate(self, per_second: float) -> None:
        print(round(SECOND / per_second), file=self.process.stdin, flush=True)

    def has_started(self) -> bool:
        assert self.process.poll() is None, f"the {self._name} ranker has exited"
        return self._records.exists() and self._records.stat().st_size > 0

    def finish(self) -> Recording:
        dropped, _ = self.process.communicate(timeout=60)
        assert self.process.returncode == 0, f"the {self._name} ranker failed"
        return Recording(self._name, self._requests, np.memmap(self._records, RECORD, "r"), int(dropped))
