"""Reads and writes in forked workers, under gevent and at exit, also while the cluster is stalled."""

import asyncio
import pickle
import subprocess
import sys

import pandas as pd
import pytest

import stoa
from stoa._consequences import KINDS
from support import frozen, process_of, variables

TYPES = {"x": "Float32", "n": "Int64", "tags": "Array<String>", "v": "FixedArray<Float32, 2>"}


def test_the_timeout_covers_reconnecting(client, define):
    group, view = define(TYPES)
    group.write({"id": [1], "x": [2]})
    keys, copy = pd.DataFrame({"id": [1, 2]}, index=["a", "b"]), pickle.loads(pickle.dumps(view))
    with frozen(client):
        expected = view.get(keys, timeout=0.05, partial=True)
        answers = [copy.get(keys, timeout=0.05, partial=True)]
        answers.append(asyncio.run(copy.get_async(keys, timeout=0.05, partial=True)))
        with pytest.raises(stoa.Unavailable, match="has not reconnected to the cluster within 0.05 s"):
            copy.get(keys, timeout=0.05)
        with pytest.raises(stoa.InvalidInput, match="deadline"):
            copy.get(keys, timeout=61)
    for answer in answers:
        assert not answer.is_complete and answer.status("x") == ["unavailable"] * 2 and repr(answer) == repr(expected)
        pd.testing.assert_frame_equal(answer.to_pandas(details=True), expected.to_pandas(details=True))
        for columns in (["x", "v"], ["x", "n"]):
            found, wanted = (one.to_numpy(columns, missing=-1) for one in (answer, expected))
            assert (found.dtype, found.tolist()) == (wanted.dtype, wanted.tolist())
    assert copy.get(keys, timeout=60).to_dict()["x"] == [2, None]


def test_a_view_that_is_gone_is_not_taken_for_unavailable(client, define):
    _, view = define({"x": "Int8"})
    copy = pickle.loads(pickle.dumps(view))
    client.drop("view", view.name, accept=KINDS)
    with pytest.raises(stoa.NotFound):
        copy.get([1], timeout=60, partial=True)
    with pytest.raises(stoa.NotFound):
        asyncio.run(copy.get_async([1], timeout=60, partial=True))


# Only a greenlet resumes the cluster, after all calls have begun. One that blocked the others would therefore fail.
GREENLETS = """
from gevent import monkey
monkey.patch_all()
import gevent, os, pathlib, pickle, signal, stoa, sys
client, node = stoa.connect(), int(sys.argv[1])
group, view = client.group(sys.argv[2]), client.view(sys.argv[3])
writer = group.buffered_writer()
group.write({"id": range(100), "x": range(100)})

def read(view, key):
    assert view.get([key], timeout=60).to_dict() == {"x": [key]}

def write_and_flush():
    writer.write({"id": [101], "x": [101]})
    writer.flush()

def while_stalled(*calls):
    os.kill(node, signal.SIGSTOP)
    try:
        while not all(") T" in one.read_text() for one in pathlib.Path(f"/proc/{node}/task").glob("*/stat")):
            gevent.sleep(0.01)
        started = [gevent.spawn(*call) for call in calls]
        gevent.idle()
        with gevent.Timeout(0.05, False):
            read(view, 0)
            sys.exit("a stalled cluster answered")
        assert view.get([0], timeout=0.05, partial=True).status("x") == ["unavailable"]
        assert not any(one.ready() for one in started)
    finally:
        os.kill(node, signal.SIGCONT)
    gevent.joinall(started, raise_error=True)

while_stalled(
    *((read, view, key) for key in range(1, 100)),
    (read, pickle.loads(pickle.dumps(view)), 7),
    (group.write, {"id": [100], "x": [100]}),
    (group.delete, [0]),
    (write_and_flush,),
    (client.view, view.name),
)
assert view.get([0, 100, 101], timeout=60).to_dict() == {"x": [None, 100, 101]}
try:
    client.view("p/nothing@1")
    sys.exit("no error")
except stoa.NotFound:
    pass
assert view.name in client.names("view")
threads = gevent.get_hub().threadpool
assert threads.apply(lambda: len(group.scan().to_arrow())) == 101
assert threads.apply(stoa._greenlets.current_hub) is None, "each of gevent's threads would leave a pool behind"
if os.fork() == 0:
    group.write({"id": [102], "x": [102]})
    read(view, 102)
    os._exit(0)
assert os.wait()[1] == 0
writer.write_row({"id": 103, "x": 103})
"""


@pytest.mark.full
def test_other_greenlets_run_while_calls_wait(client, define):
    group, view = define({"x": "Int64"})
    command = [sys.executable, "-c", GREENLETS, str(process_of(client.directory)), group.name, view.name]
    result = subprocess.run(command, env=variables(client), capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    assert view.get([103], max_age=0, timeout=60).to_dict() == {"x": [103]}, "exiting flushes the writer"


# The thread is in Python code that the extension has called, and asks for the GIL again and again during shutdown.
EXIT = """
import atexit, sys, threading, time
finish, finished, inside = threading.Event(), threading.Event(), threading.Event()
atexit.register(lambda: (finish.set(), finished.wait(60) and inside.wait(60) or print("a hook waited in vain")))
import pyarrow, stoa
from stoa import _write
group = stoa.connect().group(sys.argv[1])

class SlowBatch:
    def __arrow_c_array__(self):
        inside.set()
        for _ in range(200):
            time.sleep(0.001)
        return pyarrow.record_batch({"id": [2], "x": [2]}).__arrow_c_array__()

class SlowShutdown:
    def __del__(self, sleep=time.sleep):
        sleep(0.05)

def write():
    finish.wait()
    group.write({"id": [1], "x": [1]})
    finished.set()
    while True:
        _write.write_batch(group._open(), SlowBatch(), {}, _write.Meter(False))

sys.slow = SlowShutdown()
threading.Thread(target=write, daemon=True).start()
"""


def test_a_daemon_thread_writes_during_exit_hooks_and_does_not_abort_the_exit(client, define):
    group, view = define({"x": "Int64"})
    command = [sys.executable, "-c", EXIT, group.name]
    result = subprocess.run(command, env=variables(client), capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
    assert view.get([1], max_age=0, timeout=60).to_dict() == {"x": [1]}
