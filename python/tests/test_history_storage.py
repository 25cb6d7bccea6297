"""History and its environment: request counts, credentials, unusual paths and memory limits."""

import random
import time
from collections import Counter
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

import stoa
from offline_support import DAY_US, all_rows, append, create_table, definition_of
from s3_recorder import Recorder
from stoa._spark.credentials import s3_variables, using_s3
from stoa.offline._archive.maintenance import compact, delete_unused
from stoa.offline._archive.retention import apply_retention
from stoa.offline._engines.duckdb import DuckDB
from stoa.offline._engines.memory import available_bytes
from stoa.offline._erasure.forget import Erasure, erase
from stoa.offline._tables.storage import Storage
from stoa.offline._tables.table import Table

LOCATION = "s3://bucket/table"
WIDE = {f"f{at}": "Float64" for at in range(100)}


@pytest.fixture
def recorder(monkeypatch):
    with closing(Recorder(monkeypatch)) as server:
        yield server


def eight_files(location=LOCATION):
    table = create_table(location, definition_of(WIDE))
    for at in range(8):
        append(table, [{"id": at % 4, "_event_time": at + 1} | dict.fromkeys(WIDE, at)])
    return table


def reads(requests):
    return [one for one in requests if one.method in ("GET", "HEAD") and "_month" in one.key]


def total(table):
    with closing(DuckDB()) as engine:
        return engine.fetch(f"SELECT sum(f99) FROM {engine.scan(table, table.files, list(WIDE))}")[0][0]


@pytest.mark.full
def test_small_files_take_one_request_each_in_parallel_and_are_deleted_once(recorder, monkeypatch):
    monkeypatch.setattr("stoa.offline._tables.files._now_ms", lambda: int(time.time() - 2 * 86_400) * 1000)
    table = eight_files()
    replaced = table.files
    recorder.take(together=8)
    assert total(table) == 28
    assert len(reads(recorder.take(together=8))) == 8
    compact(table)
    requests = recorder.take()
    assert len(reads(requests)) == 8
    # The merged file and the state take three each. How far deltalake reads ahead in its log varies.
    assert sum("_month" in one.key or "_stoa" in one.key for one in requests) == 8 + 6
    for deletes in (8, 0):
        delete_unused(Table(table.storage))
        assert sum(one.method == "DELETE" for one in recorder.take()) == deletes
    assert total(table) == 28
    with pytest.raises(FileNotFoundError):
        list(table.read_all(replaced))


@pytest.mark.full
def test_refills_erasures_and_retention_take_at_most_three_requests_per_file(recorder, define):
    def most():
        return max(Counter(one.key for one in reads(recorder.take())).values())

    table, (group, _) = eight_files(), define(WIDE, event_time="at")
    assert (group.history.refill(LOCATION).rows_written, most()) == (4, 2)
    assert (erase(table, Erasure({"id": "Int64"}, [[3]], [DAY_US], DAY_US))["rows"], most()) == (2, 2)
    apply_retention(table, DAY_US, 10 * DAY_US)
    assert most() <= 3 and total(table) == 4 + 5 + 6


@pytest.mark.parametrize("hole_bytes", [1 << 10, 1 << 15], ids=["large_footer", "small_footer"])
def test_only_the_wanted_columns_of_a_large_file_are_fetched(recorder, monkeypatch, hole_bytes):
    monkeypatch.setattr("stoa.offline._tables.download._REQUEST_BYTES_MAX", 1 << 17)
    monkeypatch.setattr("stoa.offline._tables.download._HOLE_BYTES_MAX", hole_bytes)
    monkeypatch.setattr("stoa.offline._tables.files._ROW_GROUP_ROWS_MAX", 50)
    table = create_table(LOCATION, definition_of({"text": "String", "items": "Array<Int64>", "blob": "Binary"}))
    rows = [{"id": at, "text": str(at % 3), "items": [at], "blob": random.randbytes(10_000)} for at in range(100)]
    append(table, [row | {"_event_time": 1} for row in rows])
    [file] = table.files
    for columns, requests_max, share in ((["id", "text", "items"], 4, 0.1), (list(rows[0]), 10, 1)):
        recorder.take()
        found = [row for piece in table.read(file, columns) for row in piece.to_pylist()]
        assert found == [{name: row[name] for name in columns} for row in rows]
        requests = reads(recorder.take())
        assert len(requests) <= requests_max and sum(one.response_bytes for one in requests) <= share * file.size


@pytest.mark.full
def test_credentials_can_expire_at_any_request(recorder, monkeypatch):
    monkeypatch.setattr("stoa.offline._tables.storage._RENEWAL_PAUSE_S", 0)

    def requests_of_rewrite(*expire):
        recorder.take()
        table = create_table(f"{LOCATION}{sum(expire) + len(expire)}", definition_of({"x": "Int64"}))
        append(table, [{"id": 1, "_event_time": 1, "x": 7}])
        recorder.take(expire)
        table.refresh()
        [old], writer = table.files, table.writer()
        writer.write(all_rows(table))
        table.update(lambda state: replace(state, blocks=state.blocks + 1), writer.close(), [old])
        table.storage.download(old.path, "copy")
        table.storage.delete(old.path)
        assert [one.path for one in table.storage.list("_month=1970-01")] == [file.path for file in table.files]
        assert (table.state.blocks, all_rows(table)["x"].to_pylist()) == (1, [7])
        return len(recorder.take())

    for number in range(requests_of_rewrite()):
        requests_of_rewrite(number)
    with pytest.raises(stoa.Unavailable, match="ExpiredToken"):
        requests_of_rewrite(*range(100))


@pytest.mark.full
def test_only_the_retry_time_limits_the_attempts_of_a_throttled_request(recorder, monkeypatch):
    Storage(LOCATION).write("file", b"contents")
    monkeypatch.setenv("STOA_S3_RETRY_SECONDS", "200")
    # One more than deltalake's default number of retries.
    recorder.take(throttle=range(11))
    assert Storage(LOCATION).read("file") == b"contents"
    monkeypatch.setenv("STOA_S3_RETRY_SECONDS", "1")
    recorder.take(throttle=range(1000))
    with pytest.raises(stoa.Unavailable, match="503"):
        Storage(LOCATION).read("file")


def test_an_executor_uploads_with_the_encryption_and_checksum_of_its_driver(recorder, monkeypatch):
    settings = {"SERVER_SIDE_ENCRYPTION": "aws:kms", "SSE_KMS_KEY_ID": "key-1", "CHECKSUM_ALGORITHM": "sha256"}
    with monkeypatch.context() as driver:
        for name, value in settings.items():
            driver.setenv(f"AWS_{name}", value)
        variables = s3_variables()
    with using_s3(variables):
        Storage("s3://locked/table").write("file", b"contents")
    assert recorder.take()[0].encryption_key == "key-1"


@pytest.mark.full
def test_a_profile_supplies_the_credentials_and_the_region(recorder, monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    Path("config").write_text(f"[profile work]\nregion = eu-north-1\nendpoint_url = {recorder.endpoint}\n")
    Path("keys").write_text("[work]\naws_access_key_id = of-profile\naws_secret_access_key = secret\n")
    with pytest.raises(stoa.InvalidInput, match="set AWS_PROFILE.*STOA_S3_INSTANCE_CREDENTIALS"):
        Storage(LOCATION).list()
    monkeypatch.setenv("AWS_PROFILE", "typo")
    with pytest.raises(stoa.InvalidInput, match="AWS_PROFILE is typo"):
        Storage(LOCATION).list()
    monkeypatch.setenv("AWS_PROFILE", "work")
    assert total(eight_files()) == 28
    assert all("=of-profile/" in one.authorization and "/eu-north-1/" in one.authorization for one in recorder.take())
    # Computing the options sends no request.
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    assert Storage(LOCATION).options["AWS_ENDPOINT_URL"] == recorder.endpoint


@pytest.mark.full
def test_a_directory_can_have_url_and_pattern_characters(monkeypatch):
    monkeypatch.setattr("stoa.offline._tables.files._now_ms", lambda: int(time.time() - 2 * 86_400) * 1000)
    name = "R&D #2 (Größe's 10% run=1) [a]?^|*"
    table = eight_files(name)
    compact(table)
    table.delta.create_checkpoint()
    delete_unused(table)
    assert total(Table(Storage(name))) == 28 and len(table.storage.list("_month=1970-01")) == 1
    assert list(Path().iterdir()) == [Path(name)]


@pytest.mark.parametrize(
    ("groups", "file"),
    [
        ("0::/pod/job", "pod/memory.max"),
        ("0::/pod/job", "pod/job/memory.high"),
        ("0::/hidden", "memory.max"),
        ("5:cpu:/a\n4:memory:/a", "memory/a/memory.limit_in_bytes"),
    ],
)
def test_duckdb_takes_half_of_the_memory_of_a_container(here, monkeypatch, groups, file):
    files = {"proc/self/cgroup": groups, "sys/fs/cgroup/pod/job/memory.max": "max", f"sys/fs/cgroup/{file}": 512 << 20}
    for path, text in files.items():
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(f"{text}\n")
    monkeypatch.setattr("stoa.offline._engines.duckdb.available_bytes", lambda: available_bytes(here))
    with closing(DuckDB()) as engine:
        assert engine.fetch("SELECT current_setting('memory_limit')") == [("256.0 MiB",)]
