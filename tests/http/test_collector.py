"""Span delivery to a collector that fails."""

from email.message import Message
from pathlib import Path

from cluster import Cluster, until
from mock_server import serving


def test_spans_are_retried_or_their_loss_is_logged(tmp_path: Path) -> None:
    responses: list[object] = []
    batches: list[bytes] = []

    def collector(_url: str, _path: str, headers: Message, body: bytes) -> object:
        assert headers["x-api-key"] == "sesame"
        response = responses.pop(0)
        batches.append(body)
        return response

    def trace(*planned: object) -> None:
        batches.clear()
        responses.extend(planned)
        cluster.ask("POST", "/0.1.0/batch", headers={"traceparent": f"00-{'a' * 32}-{'b' * 16}-01"})
        until("the batches", lambda: len(batches) == len(planned))

    log = (tmp_path / "node-1.log").read_text
    config = 'traces: {endpoint: "%s", headers: {x-api-key: sesame}}'
    with serving(collector) as url, Cluster(tmp_path, "rondb: true", config % url, partitions=1) as cluster:
        trace((503, {}), {"partialSuccess": {}})
        assert batches[0] == batches[1] and b"a" * 32 in batches[0]
        trace({"partialSuccess": {"rejectedSpans": "3", "errorMessage": "too old"}})
        until("a warning", lambda: "rejected 3 spans: too old" in log())
        trace((308, {}))
        until("a warning", lambda: "308 Permanent Redirect" in log())
        assert log().count("cannot export spans") == 2 and "sesame" not in log()
