"""What a cluster knows about the generations of a feature group, in relation to its history table."""

from typing import Any

from ... import _native
from .state import LOAD_CAUSES, State


class Generations:
    """A snapshot. A cluster before version 15 has no switches. See python/src/generations.rs for their fields."""

    def __init__(self, connection: _native.Connection, name: str) -> None:
        found = connection.generations(name)
        self._connection, self._name = connection, name
        self.cluster = connection.cluster_id()
        self.current: int | None = found["current"]
        self.switches: list[dict[str, Any]] = found["switches"]
        self.staged: dict[str, Any] | None = found.get("staged")
        self.starts: dict[int, bytes | None] = found["starts"]
        """For each generation that has rows, the position after its fill if it was filled while staged."""

    @property
    def switched_us(self) -> int:
        return self.switches[-1]["at_us"] if self.switches else 0

    @property
    def has_replaced_rows(self) -> bool:
        """Whether a restore, a load or a rollback may have removed rows."""
        return any(one["cause"] in ("restore", "rollback", "replace", "history") for one in self.switches)

    def lacks_rows(self) -> bool:
        """Whether the current generation is offline-only or unfilled, so that a baseline would miss rows."""
        found = _native.unserved(self._connection.group(self._name))
        return found is not None and found[0] != "emptying"

    def pending(self, state: State) -> list[dict[str, Any]]:
        """The switches that lead from the table's generation to the current one."""
        for at, switch in enumerate(self.switches if state.cluster == self.cluster else ()):
            if switch["from"] == state.group["id"] != switch["to"] and switch["at_us"] > state.switched_us:
                return self.switches[at:]
        return []

    def next_load(self, state: State) -> dict[str, Any] | None:
        """The `id` and `started_us` of the generation after the table's, if a load fills it."""
        found = next((one | {"id": one["to"]} for one in self.pending(state)), self.staged)
        return found if found and found["cause"] in LOAD_CAUSES else None

    def was_staged(self, generation: int) -> bool:
        """Whether a generation was staged.

        If so, its change stream has a fill and copies of its predecessor's writes, which are skipped. Those of a load
        are archived.
        """
        others = ("rollback", *LOAD_CAUSES)
        return any(one["from"] != one["to"] == generation and one["cause"] not in others for one in self.switches)

    def can_scan(self, generation: int, later: list[dict[str, Any]]) -> bool:
        """Whether a generation still has the rows that it had before these switches."""
        return not later or (generation in self.starts and all(one["to"] != generation for one in later))

    def boundary_us(self, rollback: dict[str, Any]) -> int:
        """A time between the two periods in which a generation was current, with the most room for clock skew."""
        return int(rollback["as_of_us"] + rollback["at_us"]) // 2
