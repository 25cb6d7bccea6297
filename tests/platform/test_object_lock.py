"""Backups and history in a bucket that requires checksums."""

from contextlib import closing

import pytest

from documents import CUSTOMER, ago, project, table
from s3_recorder import Recorder
from testbed import Testbed


@pytest.mark.full
def test_backups_and_history_work_with_checksums(testbed: Testbed, monkeypatch: pytest.MonkeyPatch) -> None:
    testbed.enter_context(closing(Recorder(monkeypatch)))
    testbed.history = "s3://locked/history"
    cluster = testbed.cluster()
    cluster.apply(project("shop"), CUSTOMER, *table("shop/scores", history=True))
    cluster.write("shop/scores", {1: 7})
    refused = cluster.run("backup", "s3://locked/backups")

    # This is the default on Amazon S3.
    cluster.env["AWS_CHECKSUM_ALGORITHM"] = "sha256"
    cluster.must("backup", "s3://locked/backups")
    archived = cluster.archive()
    assert archived.code == 0, archived.output
    assert cluster.train("shop/scores", [(1, ago())]) == [7]
    assert refused.code != 0
    assert "set AWS_CHECKSUM_ALGORITHM=sha256" in refused.output
