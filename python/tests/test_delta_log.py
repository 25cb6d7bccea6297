"""The log of a Delta table: table features, checkpoints, deletion vectors, requests to S3, and messages."""

import base64
import io
import json
import re
import shutil
import struct
from collections import Counter
from contextlib import closing
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import stoa
from s3_recorder import PAGE_KEYS, Recorder
from stoa.errors import BadRows, InvalidInput
from stoa.offline._delta.deletion_vectors import _Z85_TO_BASE85
from stoa.offline._delta.listing import _listing
from stoa.offline._delta.rows import read_rows
from stoa.offline._tables.storage import Storage
from test_delta import X, ago, extract_tables, labels, put, run, stored

full = pytest.mark.full


def edit(kind, version=0, **fields):
    """Changes the actions of one kind in a commit of the table `t`."""
    commit = Path(f"t/_delta_log/{version:020}.json")
    actions = [json.loads(line) for line in commit.read_text().splitlines()]
    for action in actions:
        action.get(kind, {}).update(fields)
    commit.write_text("\n".join(map(json.dumps, actions)))


def rows_of(path):
    return pa.Table.from_batches(read_rows(Storage(path))).to_pydict()


def encode_z85(data):
    return base64.b85encode(data, pad=True).decode().translate({new: old for old, new in _Z85_TO_BASE85.items()})


def upload(directory):
    bucket = Storage(f"s3://bucket/{directory}")
    for file in filter(Path.is_file, Path(directory).rglob("*")):
        bucket.write(str(file.relative_to(directory)), file.read_bytes())
    return bucket


def parquet(**columns):
    pq.write_table(pa.table(columns), file := io.BytesIO())
    return file.getvalue()


@full
def test_deletion_vectors_in_a_v2_checkpoint_with_struct_statistics(define):
    extract_tables("features")
    for version in (0, 1):
        Path(f"clustered/_delta_log/{version:020}.json").unlink()
    group, _ = define({"id": "Int64"}, {"x": "Int64"}, aggregates=[stoa.Aggregate("n", "count", window="1d")])
    kept = {(x, id) for x in [*range(132), 269] for id in range(1000)}
    kept -= {(0, 7)} | {(x, id) for x in range(70, 80) for id in range(0, 1000, 2)}
    assert group.write("clustered", table_version=2, dry_run=True).rows_read == len(kept)
    # Statistics are optional, so the same must work without any.
    [sidecar] = Path("clustered").rglob("_sidecars/*")
    adds = pq.read_table(sidecar)["add"]
    pq.write_table(pa.table({"add": adds.cast(pa.struct(list(adds.type)[:-1]))}), sidecar)
    assert group.write("clustered", table_version=2, dry_run=True).rows_read == len(kept)
    kept -= {(269, id) for id in range(3, 1000)}
    found = rows_of("clustered")
    assert sorted(zip(found["x"], found["id"], strict=True)) == sorted(kept)
    assert group.write("clustered", dry_run=True).rows_read == len(kept)

    for vector in Path("clustered").rglob("deletion_vector*"):
        vector.write_bytes(vector.read_bytes()[:-1] + b"?")
    with pytest.raises(InvalidInput, match="not a valid Delta table.*checksum"):
        group.write("clustered")
    for vector in Path("clustered").rglob("deletion_vector*"):
        vector.unlink()
    with pytest.raises(InvalidInput, match="needs a deletion vector, which is missing"):
        group.write("clustered")


@pytest.mark.parametrize("last", [encode_z85(b"\3\0\0\0"), "##093"], ids=["padded as in Spark", "shortened as in Rust"])
def test_a_deletion_vector_in_the_log_whose_size_is_no_multiple_of_four(last):
    put(id=range(4), at=ago(1) * 4)
    bitmap = struct.pack("<IQI" + "IIHHI", 1681511377, 1, 0, 12346, 1, 0, 0, 16)
    text = encode_z85(bitmap) + last
    edit("add", deletionVector={"storageType": "i", "pathOrInlineDv": text, "sizeInBytes": 34, "cardinality": 1})
    assert rows_of("t")["id"] == [0, 1, 2]


def test_a_deletion_vector_in_the_log(define):
    group, _ = define(X)
    put(id=range(4), x=range(4), at=ago(1) * 4)
    bitmap = struct.pack("<IQI" + "IIHHI" + "HH", 1681511377, 1, 0, 12346, 1, 0, 1, 16, 1, 3)
    text = encode_z85(bitmap)
    edit("add", deletionVector={"storageType": "i", "pathOrInlineDv": text, "sizeInBytes": 36, "cardinality": 2})
    group.write("t")
    assert (stored(group), labels("t")["id"]) == ({0: 0, 2: 2}, [0, 2])


@full
def test_widened_columns_have_their_new_type_in_old_files(define):
    extract_tables("features")
    names = ["ratio", "amount", "price", "day", "nested"]
    group, _ = define(dict.fromkeys(names, "Json"))
    group.write("widened", table_version=0)
    group.write("widened", changes=True)
    # The second row has the values of the first, and was written with the new types.
    for name in names:
        values = stored(group, name)
        assert values[1] == values[5_000_000_000], name
    assert json.loads(stored(group, "ratio")[1]) == 0.10000000149011612
    found, midnight = rows_of("widened"), datetime(2026, 1, 2)
    expected = [0.10000000149011612, Decimal(2), Decimal("1.5"), midnight, {"n": 3.0, "days": [midnight]}]
    assert [found[name] for name in names] == [[value] * 2 for value in expected]


def test_inference_leaves_out_a_column_without_a_feature_type(client):
    extract_tables("features")
    # Json allows 64 levels.
    deep = 1
    for _ in range(66):
        deep = {"a": deep}
    pq.write_table(pa.table({"id": [1], "x": [1], "anything": [deep]}), "deep.parquet", store_schema=False)
    for path, what in (("widened", "of the variant type"), ("deep.parquet", "of type Struct")):
        ended = run(client, "infer", path, "--key=id", "--event-time=none", "--json")
        assert ended.returncode == 0, ended.stderr
        found = json.loads(ended.stdout)
        assert "anything" not in [feature["name"] for feature in found["features"]]
        assert [note for note in found["notes"] if note.startswith(f"left out anything, because it is {what}")]


@pytest.mark.parametrize(
    ("protocol", "cause"),
    [
        ({"readerFeatures": ["catalogManaged"]}, "a catalog manages its commits.*with Spark"),
        pytest.param({"readerFeatures": ["timestampNtz", "novel"]}, "table feature novel;.*with Spark", marks=full),
        pytest.param({"minReaderVersion": 4}, "reader version 4;.*with Spark", marks=full),
        pytest.param({"readerFeatures": 1}, "not a valid Delta table", marks=full),
    ],
)
def test_an_unsupported_table_is_invalid_input(define, protocol, cause):
    group, _ = define(X)
    put(id=[1], x=[1], at=ago(1))
    edit("protocol", **{"minReaderVersion": 3, "minWriterVersion": 7, "writerFeatures": []} | protocol)
    for read in (group.write, labels):
        with pytest.raises(InvalidInput, match=cause):
            read("t")


def test_an_incomplete_checkpoint_is_ignored_and_a_damaged_log_is_invalid_input():
    put(id=[1], at=ago(1))
    put(id=[2], at=ago(1)).create_checkpoint()
    put(id=[3], at=ago(1))
    log = Path("t/_delta_log")
    whole = log / f"{1:020}.checkpoint.parquet"
    actions, parts = pq.read_table(whole), [log / f"{1:020}.checkpoint.{n:010}.{2:010}.parquet" for n in (1, 2)]
    whole.write_bytes(b"")
    assert labels("t")["id"] == [1, 2, 3]
    whole.unlink()
    pq.write_table(actions[:1], parts[0])
    assert labels("t")["id"] == [1, 2, 3]
    (log / f"{0:020}.json").unlink()
    with pytest.raises(InvalidInput, match="no version 2; its log may have been cleaned up"):
        labels("t")
    pq.write_table(actions[1:], parts[1])
    assert labels("t")["id"] == [1, 2, 3]
    for file in (parts[1], log / f"{2:020}.json"):
        contents = file.read_bytes()
        file.write_bytes(contents[:-9])
        with pytest.raises(InvalidInput, match="not a valid Delta table"):
            labels("t")
        file.write_bytes(contents)


@pytest.mark.parametrize("place", ["disk", pytest.param("s3", marks=full)])
def test_labels_from_a_shallow_clone_with_escaped_partitions(monkeypatch, place):
    write_deltalake("source", pa.table({"id": [1], "part": ["a b:c"]}), partition_by="part")
    shutil.copytree("source/_delta_log", "t/_delta_log")
    [path] = DeltaTable("source").get_add_actions()["path"].to_pylist()
    with closing(Recorder(monkeypatch)):
        edit("add", path=f"{upload('source') if place == 's3' else Path('source').absolute().as_uri()}/{path}")
        assert rows_of(upload("t").uri if place == "s3" else "t") == {"id": [1], "part": ["a b:c"]}


def test_partition_values_that_are_not_strings():
    write_deltalake("t", pa.table({"id": [1], "n": [0], "flag": [False]}), partition_by=["n", "flag"])
    edit("add", partitionValues={"n": 0, "flag": False})
    assert rows_of("t") == {"id": [1], "n": [0], "flag": [False]}


@full
def test_changes_on_s3_read_each_commit_once_and_concurrently(define, monkeypatch):
    group, _ = define(X)
    put(id=[0], x=[0])
    with closing(Recorder(monkeypatch)) as recorder:
        bucket = upload("t")
        group.write(bucket.uri, changes=True)
        for version in range(1, 201):
            bucket.write(path := f"part-{version}.parquet", data := parquet(id=[version], x=[version]))
            add = {"path": path, "partitionValues": {}, "size": len(data), "modificationTime": 1, "dataChange": True}
            bucket.write(f"_delta_log/{version:020}.json", json.dumps({"add": add}).encode())
        recorder.take(together=8, held=r"/0+[1-8]\.json|part-[1-8]\.parquet")
        assert group.write(bucket.uri, changes=True).rows_written == 200
        requests = recorder.take()
    assert stored(group) == {n: n for n in range(201)}
    # The recorder has no key for a listing.
    of_log = [one for one in requests if "_delta_log" in one.key or one.method == "LIST"]
    assert len(of_log) <= 1.5 * 200
    assert max(Counter(one.key for one in of_log if one.key.endswith(".json")).values()) == 1


@full
def test_a_log_on_s3_is_listed_from_the_checkpoint_that_is_needed(monkeypatch):
    def versions_and_listings(**job):
        recorder.take()
        listing = _listing(Storage("s3://bucket/t"), {"version": None, "since": None, "id": table_id} | job)
        listings = sum(one.method == "LIST" for one in recorder.take())
        return listing["version"], len(listing["files"]), bool(listing["differences"]), listings

    table_id, newest = put(id=[1]).metadata().id, 5 * PAGE_KEYS
    DeltaTable("t").create_checkpoint()
    checkpoint = Path(f"t/_delta_log/{0:020}.checkpoint.parquet").read_bytes()
    with closing(Recorder(monkeypatch)) as recorder:
        for version in range(1, newest + 1):
            recorder.put(f"t/_delta_log/{version:020}.json", b'{"commitInfo": {}}')
        for version in (0, newest - 20, newest - 5):
            recorder.put(f"t/_delta_log/{version:020}.checkpoint.parquet", checkpoint)
        recorder.put("t/_delta_log/_last_checkpoint", json.dumps({"version": newest - 5}))
        assert versions_and_listings() == (newest, 1, False, 1)
        assert versions_and_listings(since=newest - 1) == (newest, 1, True, 1)
        assert versions_and_listings(since=newest - 10) == (newest, 1, True, 1)
        assert versions_and_listings(version=newest - 10) == (newest - 10, 1, False, 1)

        # These need the whole log.
        assert versions_and_listings(version=3) == (3, 1, False, 6)
        for hint in ({"version": newest + 7}, {"version": newest - 2}, {"version": "5"}, [], {}):
            recorder.put("t/_delta_log/_last_checkpoint", json.dumps(hint))
            assert versions_and_listings()[:2] == (newest, 1)

        # deltalake, which alone can use a profile, cannot list from a checkpoint.
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        monkeypatch.setenv("AWS_PROFILE", "work")
        Path("keys").write_text("[work]\naws_access_key_id = of-profile\naws_secret_access_key = secret\n")
        newest = 20_000
        for version in range(newest - 20, newest + 1):
            recorder.put(f"t/_delta_log/{version:020}.json", b'{"commitInfo": {}}')
        for version in (newest - 12, newest - 5):
            recorder.put(f"t/_delta_log/{version:020}.checkpoint.parquet", checkpoint)
        recorder.put("t/_delta_log/_last_checkpoint", json.dumps({"version": newest - 5}))
        assert versions_and_listings() == (newest, 1, False, 0)
        assert versions_and_listings(since=newest - 10) == (newest, 1, True, 0)
        assert versions_and_listings(version=3)[:2] == (3, 1)
        recorder.put("t/_delta_log/_last_checkpoint", json.dumps({"version": newest + 7}))
        assert versions_and_listings()[:2] == (newest, 1)


def test_invalid_rows_are_named_by_key_with_each_cause_once(client, define):
    group, _ = define({"x": "Int8"}, checks=[stoa.Check("positive", "x > 0")])
    put(id=[*range(1, 31), None], x=[1, 1000, *[0] * 28, 1])
    keys = ", ".join(map(str, range(3, 22)))
    with pytest.raises(BadRows) as refusal:
        group.write("t", replace=True)
    for text in (str(refusal.value), run(client, "load", group.name, "t", "--replace").stdout):
        assert "key 2: column x: 1000" in text and f"keys {keys}: fails check positive" in text
        assert text.count("fails check") == 1 and ".parquet" not in text
    # Only its file can identify a row without a key.
    assert ".parquet, line 31: key column id" in refusal.value.report.bad[-1].reason


@full
@pytest.mark.parametrize("rows", [2, pytest.param(5000, marks=full)])
def test_a_report_mentions_erasure_only_if_it_blocks_a_row(client, define, rows):
    key = f"person_{rows}"
    group, _ = define(X, {key: "Int64"}, event_time="at", history=True)
    frame = {key: range(rows), "x": range(rows)}
    group.write(frame | {"at": ago(1) * rows})
    group.history.flush()
    client.forget(group.name.split("/")[1].split("@")[0], [rows])
    pq.write_table(pa.table(frame | {"at": ago(3) * rows}), "older.parquet")
    for text in (
        str(group.write(frame | {"at": ago(2) * rows})),
        run(client, "load", group.name, "older.parquet").stdout,
    ):
        assert "older" in text and "eras" not in text.lower()
    erased = {key: range(1, rows + 1), "x": range(rows), "at": ago(2) * rows}
    assert "keys that `stoa forget` has erased" in str(group.write(erased))
    pq.write_table(pa.table({key: [rows], "x": [1], "at": ago(2)}), "erased.parquet")
    refusal = run(client, "load", group.name, "erased.parquet")
    text = refusal.stdout + refusal.stderr
    assert "blocked permanently" in text and not re.search("until|later event time|newer event|history keeps", text), (
        text
    )
