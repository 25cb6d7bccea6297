"""The stored form of change stream positions."""

import json

import pytest

import stoa
from documents import CUSTOMER, project, table
from recovery_cluster import Cluster
from stoa.offline._tables.schema import GroupSpec
from stoa.offline._tables.state import State
from waiting import until

SCORES = "shop/scores"


def test_positions_can_be_stored_for_clients_without_timelines(cluster: Cluster) -> None:
    cluster.apply(project("shop"), CUSTOMER, *table(SCORES))
    scores = cluster.client().group(f"{SCORES}@1")
    position = until(lambda: scores.changes().position, lambda found: any(found[25:29]))
    portable = stoa.without_timeline(position)
    # Those clients compare these bytes with the incarnation of the partition set.
    assert portable[:-4] == position[:25] + bytes(4) + position[29:-4]
    cluster.write(SCORES, {1: 7})
    assert next(scores.changes(portable)).rows["n"].to_pylist() == [7]
    with pytest.raises(stoa.InvalidInput):
        stoa.without_timeline(position[:-1])

    state = State("cluster", GroupSpec(scores._open().definition()).definition, position.hex())
    stored = json.loads(state.to_json())
    assert (stored["position"], State.from_json(state.to_json())) == (portable.hex(), state)
    assert State.from_json(json.dumps(stored | {"position": "00"}).encode()) == State("cluster", state.group, "00")
