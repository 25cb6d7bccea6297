"""A full temporary directory is named in the error, and nothing is written."""

import shutil
import sys
import tempfile
from contextlib import contextmanager

import pyarrow as pa
import pytest

import stoa
from offline_support import all_rows, append, create_table, definition_of
from stoa.offline._training.spooled_rows import SpooledRows
from test_replace import NOW, csv, read

FULL = f"the temporary directory {tempfile.gettempdir()} is full"


@contextmanager
def full_directory():
    """Every write to a new temporary file fails."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "TemporaryFile", lambda **_: open("/dev/full", "w+b"))  # noqa: SIM115
        with pytest.raises(stoa.StoaError, match=FULL):
            yield


needs_full_device = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /dev/full")


@needs_full_device
@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("rows", [1, 20_000])
def test_a_history_file_that_does_not_fit_is_not_committed(here, rows):
    table = create_table(str(here / "table"), definition_of({"x": "Int64"}))
    events = [{"id": key, "x": key * 7919, "_event_time": NOW} for key in range(rows)]
    with full_directory():
        append(table, events)
    append(table, events)
    assert len(all_rows(table)) == rows


@needs_full_device
def test_a_result_that_does_not_fit_names_the_directory():
    rows = pa.table({"x": range(100_000)})
    with full_directory():
        SpooledRows(rows.schema, [rows])


def test_a_file_is_not_loaded_if_its_report_would_be_lost(define, monkeypatch):
    group, view = define({"x": "Int64"})
    usage = shutil.disk_usage(".")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=4096))
    with pytest.raises(stoa.StoaError, match=FULL):
        group.write(csv({1: 1}))
    assert read(view, 1) == [None]
