"""Java writers of an offline-only feature group."""

import json
import subprocess
from datetime import timedelta

import pytest

from java_support import url_of
from log_support import ago
from support import command


@pytest.mark.full
def test_plain_and_buffered_rows_and_deletes_reach_history_and_take_no_memory(client, define, java):
    group, view = define({"n": "Int64"}, event_time="at", history=True, online=False)
    at = ago(minutes=1)
    subprocess.run([*java, "stoa.client.OfflineRows", url_of(client), group.name, f"{at:%FT%T.%fZ}"], check=True)
    labels = [{"id": key, "t": at + timedelta(seconds=later)} for later in (1, 3) for key in (1, 2, 3, 4)]
    assert view.training_set(labels, "t", accept="label-leak").to_arrow()["n"].to_pylist() == [
        10,
        20,
        30,
        40,
        10,
        None,
        30,
        None,
    ]
    assert json.loads(command(client, "describe", group.name, "--json"))["rows"] == 0
