"""Probes, traces, and callers who hold the port up."""

import json
import resource
import socket
from contextlib import ExitStack

import pytest
from google.protobuf import json_format
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from cluster import NODES, Cluster, until
from mock_server import serving

ROW = "/v1/views/shop/rank@1/row?product_id=1"


def test_a_node_is_ready_from_when_it_serves_its_share_until_it_is_told_to_end(tmp_path):
    cluster = Cluster(tmp_path, "guests: true, drain_s: 5")
    cluster.start(1)
    until("its start", lambda: cluster.ask("GET", "/startupz").ok)
    assert [cluster.ask("GET", path).status_code for path in ("/livez", "/readyz", ROW)] == [200, 503, 503]
    cluster.kill(1)
    with cluster:
        cluster.load_example()
        assert cluster.ask("GET", "/readyz").ok
        cluster.processes[1].terminate()
        until("its drain", lambda: cluster.ask("GET", "/readyz").status_code == 503)
        assert cluster.ask("GET", ROW).json()["complete"]
        assert cluster.processes[1].wait(60) == 0


def test_a_trace_leads_from_the_caller_to_the_replica_of_another_node(tmp_path):
    spans = {}

    def collector(_url, path, _headers, body):
        assert path == "/v1/traces"
        json_format.Parse(body, ExportTraceServiceRequest())
        (of,) = json.loads(body)["resourceSpans"]
        spans.update({span["spanId"]: span | {"at": str(of["resource"])} for span in of["scopeSpans"][0]["spans"]})
        return {}

    def way(span):
        return [span, *way(spans[span["parentSpanId"]])] if span["parentSpanId"] in spans else [span]

    with serving(collector) as url, Cluster(tmp_path, "guests: true", f'traces: {{endpoint: "{url}"}}\n') as cluster:
        cluster.load_example()
        assert cluster.ask("GET", ROW).ok
        for node in NODES:
            headers = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"}
            assert cluster.ask(
                "POST",
                "/v1/groups/shop/products@1/delete",
                node=node,
                json={"keys": {"product_id": 1}},
                headers=headers,
            ).ok
        found = until(
            "the spans", lambda: [w for w in map(way, list(spans.values())) if len(w) == 4 and w[0]["at"] != w[3]["at"]]
        )[0]
    assert [span["name"] for span in found] == [
        "replicate and apply",
        "stoa/Write",
        "stoa/Write",
        "POST /v1/groups/{project}/{name}/delete",
    ]
    assert found[3]["parentSpanId"] == "b" * 16
    assert {span["traceId"] for span in spans.values()} == {"a" * 32}


@pytest.mark.full
def test_idle_connections_keep_nobody_out_and_slow_senders_are_cut_off(tmp_path):
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    with Cluster(tmp_path, "guests: true") as cluster, ExitStack() as held:
        cluster.load_example()
        address = ("127.0.0.1", cluster.ports[1])
        *_, head, body = (
            held.enter_context(socket.create_connection(address, 60)) for _ in range(min(10_000, files // 2))
        )
        head.sendall(b"GET /livez HTTP/1.1\r\nhost: loc")
        body.sendall(b"POST /v1/views/shop/rank@1/read HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n{")
        assert cluster.ask("GET", ROW).json()["complete"]
        assert head.recv(100) == b""
        assert body.recv(100).startswith(b"HTTP/1.1 408")
