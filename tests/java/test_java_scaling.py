"""Starting from one address, the Java client follows a cluster whose nodes fail, join and leave."""

import datetime as dt
import json
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from cluster import NODES, until
from java_program import compile_program, java
from test_java import TlsCluster
from test_java_compat import SHORT_RUN
from test_rows import ok

pytestmark = pytest.mark.skipif(not (shutil.which("mvn") and shutil.which("javac")), reason="needs Maven and a JDK")

ROWS = 20
CATALOG = """
{kind: project, name: lab, access: {owners: [admin]}}
---
{kind: entity, name: item, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: lab, name: events, version: 1, entity: item, event_time: at,
 event_id: none, features: [{name: n, type: Int64}], aggregates: [{name: seen, function: count, window: 1d}]}
---
{kind: feature_view, project: lab, name: counts, version: 1, entities: [item],
 features: [{group: lab/events@1, feature: n}, {group: lab/events@1, feature: seen}]}
"""


@pytest.mark.full
def test_no_read_fails_and_no_event_counts_twice(tmp_path: Path) -> None:
    classpath = compile_program("Traffic", tmp_path / "java")
    with TlsCluster(tmp_path, http="tls: true", partitions=2) as cluster:
        cluster.apply(CATALOG)
        reader, writer = cluster.key("lab", "reader"), cluster.key("lab", "writer")
        rows = [{"id": n, "n": n, "at": dt.datetime.now(dt.UTC).isoformat()} for n in range(ROWS)]
        ok(cluster.ask("POST", "/v1/groups/lab/events@1/write", writer, json={"rows": rows}))

        def counts(keys: range, node: int) -> list[int]:
            read = {"keys": {"id": list(keys)}, "linearizable": True}
            answer = ok(cluster.ask("POST", "/v1/views/lab/counts@1/read", reader, node, json=read)).json()
            return [row["values"]["seen"] or 0 for row in answer["rows"]]

        assert all(counts(range(ROWS), node) == [1] * ROWS for node in NODES)
        arguments = (cluster.url(1), cluster.certs / "ca.pem", reader, writer)
        with java(classpath, SHORT_RUN, "stoa.client.Traffic", *arguments) as ask:

            def report() -> Any:
                return json.loads(ask(""))

            def serves_with(*nodes: int) -> None:
                until(f"nodes {nodes}", lambda: set(report()["nodes"]) == {f"{cluster.url(n)}/" for n in nodes})
                before = report()
                until("reads", lambda: report()["reads"] > before["reads"] + 50)
                until("writes", lambda: report()["written"] > before["written"] + 5)

            # Node 1 is both the only configured address and the only node in the client's zone.
            serves_with(1, 2, 3)
            cluster.processes[1].send_signal(signal.SIGSTOP)
            serves_with(2, 3)
            cluster.processes[1].send_signal(signal.SIGCONT)
            serves_with(1, 2, 3)
            cluster.kill(1)
            serves_with(2, 3)
            cluster.start(1)
            cluster.add(4)
            serves_with(1, 2, 3, 4)
            cluster.stoa("node", "drain", "1", "--wait", "150")
            cluster.stoa("node", "remove", "1", "--wait", "150")
            serves_with(2, 3, 4)
            cluster.kill(1)
            cluster.add(7)
            serves_with(2, 3, 4, 7)
            cluster.processes[4].terminate()
            cluster.processes[4].wait(90)
            serves_with(2, 3, 7)
            last = report()
        print(last)
        seen = counts(range(ROWS, ROWS + last["written"] + last["unknown"]), 2)
        assert max(seen) == 1 and sum(seen) >= last["written"]
