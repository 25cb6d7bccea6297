"""Threads, event loops, signals and forks neither hang nor leak."""

import asyncio
import gc
import multiprocessing
import os
import pickle
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import stoa
from support import eventually, frozen, process_of, state_of


def read(view: stoa.View, key: int) -> None:
    assert view.get([key], timeout=30).to_numpy().item() == 2 * key
    assert asyncio.run(view.get_async([key], timeout=30)).to_numpy().item() == 2 * key


@pytest.mark.full
def test_many_threads_and_loops_get_their_own_answers_and_leave_nothing(
    client: stoa.Client, doubles: stoa.View
) -> None:
    def held() -> int:
        gc.collect()
        return len(os.listdir("/proc/self/fd")) + len(os.listdir("/proc/self/task"))

    before, views = held(), []
    for _ in range(10):
        with stoa.connect(client.seeds, certs=client.certs) as own, ThreadPoolExecutor(32) as pool:
            views.append(own.view(doubles.name))
            list(pool.map(read, views[-1:] * 64, range(64)))
    # The shared client may have opened a connection to a node meanwhile.
    eventually(lambda: held() < before + len(views))


def test_other_threads_run_while_a_read_waits(client: stoa.LocalClient, doubles: stoa.View) -> None:
    with frozen(client) as thaw:
        threading.Timer(0.2, thaw).start()
        read(doubles, 1)


def test_a_loop_runs_while_reads_wait_and_may_cancel_them(client: stoa.LocalClient, doubles: stoa.View) -> None:
    async def scene() -> list[float]:
        with frozen(client):
            reads = [asyncio.create_task(doubles.get_async([key], timeout=30)) for key in range(200)]
            await asyncio.sleep(0)
            assert all(task.cancel() for task in reads[1::2])
        with pytest.raises(stoa.InvalidInput, match="deadline"):
            await doubles.get_async([1], timeout=61)
        return [(await task).to_numpy().item() for task in reads[::2]]

    assert asyncio.run(scene()) == list(range(0, 400, 4))


def test_ctrl_c_ends_a_wait(client: stoa.LocalClient, doubles: stoa.View) -> None:
    # A shell starts background jobs with SIGINT ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for call in (lambda: doubles.get([1], timeout=60), lambda: client.names("view")):
        with frozen(client) as thaw:
            rescue = threading.Timer(30, thaw)
            rescue.start()
            with pytest.raises(KeyboardInterrupt):
                threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
                call()
            rescue.cancel()
            assert state_of(process_of(client.directory)) == "T"
        read(doubles, 1)


def read_and_close(client: stoa.Client, view: stoa.View) -> None:
    read(view, 7)
    client.close()
    gc.collect()


@pytest.mark.full
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_children_use_the_views_of_a_busy_parent(client: stoa.Client, doubles: stoa.View) -> None:
    def keep_reading() -> None:
        while not done.is_set():
            read(doubles, 3)

    read(doubles, 3)
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        busy = pool.submit(keep_reading)
        try:
            for method in ["fork"] * 5 + ["spawn"]:
                child = multiprocessing.get_context(method).Process(target=read_and_close, args=(client, doubles))
                child.start()
                child.join(60)
                child.kill()
                assert child.exitcode == 0
        finally:
            done.set()
        busy.result()


FORK_INSIDE_THE_EXTENSION = """
import ctypes, faulthandler, os, stoa, sys, threading
group, row = stoa.local(sys.argv[1]).group(sys.argv[2]), {"id": [1], "x": [1]}
entered, sleep_with_gil = threading.Event(), ctypes.PyDLL(None).usleep

def before_call(frame, event, function):
    if event == "c_call" and (frame.f_code.co_name, function.__name__) == ("blocking", "write"):
        # The main thread preempts this one exactly when the extension first releases the GIL.
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        sys.setswitchinterval(60)
        entered.set()
        sleep_with_gil(200_000)

os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
threading.setprofile(before_call)
threading.Thread(target=group.write, args=[row]).start()
assert entered.wait(60)
sleep_with_gil(500_000)
if os.fork() == 0:
    faulthandler.dump_traceback_later(30, exit=True)
    group.write(row)
    os._exit(0)
assert os.wait()[1] == 0, "the child hung or failed"
"""


@pytest.mark.full
def test_a_fork_while_the_extension_converts_its_first_arguments_does_not_hang(client, define):
    group, _ = define({"x": "Int64"})
    subprocess.run([sys.executable, "-c", FORK_INSIDE_THE_EXTENSION, client.directory, group.name], check=True)


def test_derived_conversions_are_fork_safe():
    source = "".join(path.read_text() for path in (Path(__file__).parents[1] / "src").glob("*.rs"))
    attributes = re.findall(r"#\[derive\(.*PyObject.*\n(.*)", source)
    assert attributes and [line for line in attributes if "fork_safe::derive" not in line] == []


FORK_DURING_FIRST_USE = """
import faulthandler, os, stoa, sys, threading
client = stoa.local(sys.argv[1])
group, view = client.group(sys.argv[2]), client.view(sys.argv[3])
writer, importing, unprotected = group.buffered_writer(), threading.Event(), []

def use():
    eval(sys.argv[4])
    writer.flush()

def note_import(event, arguments):
    if event == "import" and threading.current_thread() is thread:
        importing.set()
        if not stoa._imports.importing._is_owned():
            unprotected.append(arguments[0])

thread = threading.Thread(target=use)
sys.addaudithook(note_import)
thread.start()
assert importing.wait(60)
if os.fork() == 0:
    faulthandler.dump_traceback_later(30, exit=True)
    use()
    os._exit(0)
thread.join()
assert os.wait()[1] == 0, "the child hung or failed"
assert not unprotected, unprotected
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "call",
    [
        "writer.write_row({'id': 1, 'x': 1})",
        *(
            pytest.param(call, marks=pytest.mark.full)
            for call in [
                "group.write({'id': [1], 'x': [1]})",
                "group.scan().to_arrow()",
                "view.get([1]).event_time('x')",
                "view.get([1]).to_dict()",
                "view.get([1]).to_numpy(['x'])",
                "view.get([1]).to_pandas()",
                "view.get([1]).to_polars()",
            ]
        ),
    ],
)
def test_a_fork_during_the_first_call_of_another_thread_does_not_hang(client, define, call):
    group, view = define({"x": "Int64", "text": "String", "seen": "Timestamp"})
    group.write({"id": [1], "x": [1], "seen": ["2026-01-01T00:00:00Z"]})
    script = ["-W", "ignore", "-c", FORK_DURING_FIRST_USE, client.directory, group.name, view.name, call]
    result = subprocess.run([sys.executable, *script], capture_output=True, text=True, check=False)
    assert result.returncode == 0 and not result.stderr, result.stderr


FORK_AFTER_A_CONVERSION = """
import faulthandler, os, stoa, sys
view = stoa.local(sys.argv[1]).view(sys.argv[2])

def convert():
    answer = view.get([1] * 1000, timeout=30)
    return answer.to_polars()["x"].to_list(), answer.to_pandas()["x"].tolist()

expected = convert()
if os.fork() == 0:
    faulthandler.dump_traceback_later(60, exit=True)
    os._exit(convert() != expected)
assert os.wait()[1] == 0, "the child hung or failed"
"""


def test_a_child_converts_to_frames_after_its_parent_has(client, define):
    group, view = define({"x": "Int64", "text": "String", "tags": "Array<String>"})
    group.write({"id": [1], "x": [1], "text": ["a"], "tags": [["b"]]})
    subprocess.run([sys.executable, "-c", FORK_AFTER_A_CONVERSION, client.directory, view.name], check=True)


IMPORT_BESIDE_THE_LOCK = """
import importlib, stoa, threading
thread = threading.Thread(target=importlib.import_module, args=["stoa._arrow"])
with stoa._imports.importing:
    thread.start()
    thread.join(60)
    assert not thread.is_alive(), "an import waits for the lock"
"""


def test_importing_a_module_does_not_wait_for_the_lock_of_first_use_imports():
    subprocess.run([sys.executable, "-c", IMPORT_BESIDE_THE_LOCK], check=True)


OWNER = """
import os, signal, stoa, sys, threading
starter = threading.Thread(target=stoa.local)
starter.start()
starter.join()
signal.signal(signal.SIGINT, lambda *_: None)
os.killpg(0, signal.SIGINT)
os.wait() if os.fork() else sys.exit()
print(stoa.connect().apply(stoa.Project("kept")).defined, flush=True)
sys.stdin.read()
"""


@pytest.mark.full
def test_a_cluster_ends_with_its_process_and_no_earlier_and_its_data_stays(here: Path) -> None:
    for ending, defined in [("killed", b"1\n"), ("exits", b"0\n")]:
        with subprocess.Popen(
            [sys.executable, "-c", OWNER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        ) as owner:
            assert owner.stdout.readline() == defined
            if ending == "killed":
                owner.kill()
        eventually(lambda: state_of(process_of(here / "stoa-data")) == "Z")


@pytest.mark.full
def test_a_kept_cluster_is_found_until_it_is_stopped(here: Path) -> None:
    subprocess.run([sys.executable, "-c", "import stoa; stoa.local(keep=True).apply(stoa.Project('a'))"], check=True)
    process, found = process_of(here / "stoa-data"), stoa.local()
    try:
        assert process_of(found.directory) == process and "console at http://127.0.0.1" in repr(found)
        assert found.names("project") == ["a"]
        with pytest.raises(stoa.InvalidInput, match="may be in use"):
            stoa.local(fresh=True)
    finally:
        found.stop()
    fresh_client = stoa.local(fresh=True)
    assert fresh_client.names("project") == []
    fresh_client.stop()


def test_a_cluster_that_cannot_be_had_says_why(here: Path) -> None:
    (here / "certs").mkdir()
    with pytest.raises(stoa.StoaError, match="was not created by"):
        stoa.local(here)
    with pytest.raises(stoa.InvalidInput, match="no cluster specified"):
        stoa.connect()


def test_a_local_client_knows_its_console(client: stoa.LocalClient) -> None:
    assert f"The console is at {client.console} " in (client.directory / "dev.log").read_text()


def test_a_timeout_above_the_limit_is_refused_after_a_write_to_another_project(doubles: stoa.View) -> None:
    view = pickle.loads(pickle.dumps(doubles))
    view.get([1])
    view._link.note_write("elsewhere/g@1")
    with pytest.raises(stoa.InvalidInput, match="deadline"):
        view.get([1], timeout=61)
