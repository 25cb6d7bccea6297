"""The progress and errors of `stoa load` reach Python as JSON."""

import json
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import stoa
from stoa._progress import Meter
from support import command

ROWS = 3000


@pytest.fixture
def group(define):
    table = pa.table({"id": range(ROWS), "x": range(ROWS)})
    pq.write_table(table, "rows.parquet")
    table.to_pandas().to_csv("rows.csv", index=False)
    return define({"x": "Int32"})[0]


@pytest.mark.parametrize("file", ["rows.parquet", "rows.csv"])
def test_progress_reaches_the_end_of_each_phase(group, file):
    seen = []
    group.write(file, progress=lambda *event: seen.append(event))
    assert seen == sorted(seen) and ("checking", ROWS, ROWS) in seen and seen[-1] == ("loading", ROWS, ROWS)


def test_the_progress_file_names_each_input_and_overwrites_none(client, group):
    files = ["rows.parquet", "rows.csv"]
    with pytest.raises(subprocess.CalledProcessError):
        command(client, "load", group.name, *files, "--progress-file=./rows.csv")
    command(client, "load", group.name, *files, "--progress-file=progress.jsonl")
    lines = map(json.loads, Path("progress.jsonl").read_text().splitlines())
    last = {(line["phase"], line["file"]): line["rows"] for line in lines}
    assert last == {(phase, file): ROWS for phase in ("checking", "loading") for file in files}


def test_an_incomplete_line_is_read_later_and_a_silent_load_can_be_cancelled():
    seen = []
    meter = Meter(lambda *event: seen.append(event))
    with open("progress", "wb", buffering=0) as writer, open("progress", "rb") as reader:
        for part in (b'{"phase": "loading", "ro', b'ws": 5, "total": null}\n'):
            writer.write(part)
            meter.follow(reader)
        assert seen == [("loading", 5, 5)]
        meter.is_cancelled = True
        with pytest.raises(InterruptedError):
            meter.follow(reader)


def test_an_error_depends_neither_on_its_text_nor_on_the_log(group, monkeypatch):
    monkeypatch.setenv("STOA_LOG", "debug")
    monkeypatch.setenv("STOA_LOG_FORMAT", "json")
    with pytest.raises(stoa.InvalidInput, match=r"^cannot create \(Forbidden 3010\)/bad: [^{}]*$") as raised:
        group.write("rows.csv", bad_rows="(Forbidden 3010)/bad")
    assert raised.value.code is None
    with pytest.raises(stoa.InvalidInput, match="sideways"):
        group.write("rows.csv", dates="sideways")


def test_a_rejected_batch_has_the_same_code_for_a_file_and_a_frame(group):
    codes = []
    for rows in ("rows.csv", {"id": [1], "x": [1]}):
        with pytest.raises(stoa.InvalidInput, match="was not acknowledged") as raised:
            group.write(rows, at=datetime.now(UTC) + timedelta(days=1))
        codes.append(raised.value.code)
    assert codes[0] == codes[1] is not None


def test_the_help_says_that_at_does_not_fill_in_empty_times(client):
    assert "does not fill in empty times" in " ".join(command(client, "load", "--help").split())


def test_too_many_keys_are_counted_in_full(client, group, capfd):
    with pytest.raises(subprocess.CalledProcessError):
        command(client, "delete", group.name, "id=" + ",".join(map(str, range(10_000))))
    assert "10000 rows exceed" in capfd.readouterr().err


@pytest.mark.full
def test_an_offline_only_group_accepts_as_many_deletes_as_any_other(client, define):
    group, _ = define({"x": "Int64"}, history=True, online=False)
    deleted = command(client, "delete", group.name, "id=" + ",".join(map(str, range(4096))), "--json")
    assert json.loads(deleted)["rows_history_only"] == 4096
