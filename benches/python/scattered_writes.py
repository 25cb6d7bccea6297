"""Compares writes of random keys from Python threads with durable Redis, in alternating runs.

Stoa is three `stoa node` processes with the default settings. Redis is a primary and two replicas with `appendfsync
always`; a call is one MSET of packed rows and WAIT 1, pipelined over a plain socket. Both get the same Python values
and encode them inside the measurement. Needs `redis-server` and a release build of the package.
"""

import argparse
import itertools
import json
import random
import socket
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import stoa
from stoa._program import PROGRAM

KEYS = 1_000_000
START_SECONDS_MAX = 60
TARGETS = {100: 0.5, 1000: 1.0, 1: 3.0}

Write = Callable[[list[int]], object]


class Redis:
    def __init__(self, port: int, features: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), START_SECONDS_MAX)
        self._socket.settimeout(None)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self._socket.makefile("rb")
        self._values, self._row = [0.5] * features, struct.Struct(f"{features}f")

    def write(self, keys: list[int], replicas: int = 1) -> None:
        size, pack, values = self._row.size, self._row.pack, self._values
        pairs = b"".join([b"$8\r\n%08d\r\n$%d\r\n%b\r\n" % (key, size, pack(*values)) for key in keys])
        wait = b"WAIT %d %d\r\n" % (replicas, START_SECONDS_MAX * 1000)
        self._socket.sendall(b"*%d\r\n$4\r\nMSET\r\n%b%b" % (2 * len(keys) + 1, pairs, wait))
        stored, copies = self._replies.readline(), self._replies.readline()
        if stored != b"+OK\r\n" or int(copies[1:]) < replicas:
            raise RuntimeError(f"Redis replied {stored!r} and {copies!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--threads", type=int, default=8)
    parser.add_argument("--features", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each run")
    given = parser.parse_args()
    row = {f"f{at}": 0.5 for at in range(given.features)}
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        port = stack.enter_context(running_redis(Path(directory)))
        redis: list[Write] = [Redis(port, given.features).write for _ in range(given.threads)]
        client = stack.enter_context(running_stoa(Path(directory)))
        entity, features = stoa.Entity("item", keys={"id": "Int64"}), [stoa.Feature(name, "Float32") for name in row]
        definition = stoa.FeatureGroup("items", project="bench", entity=entity, features=features)
        client.apply(entity, definition)
        group = client.group(definition)
        writer = stack.enter_context(group.buffered_writer())

        def write(keys: list[int]) -> None:
            if len(keys) == 1:
                writer.write_row({"id": keys[0], **row})
            else:
                group.write({"id": keys, **{name: [value] * len(keys) for name, value in row.items()}})

        for rows, target in TARGETS.items():
            ours = partial(measure, [write] * given.threads, writer.flush, rows, given.seconds)
            theirs = partial(measure, redis, lambda: None, rows, given.seconds)
            # The first round warms up.
            runs = [(ours(), theirs()) for _ in range(given.rounds + 1)][1:]
            ratios = [of_stoa / of_redis for of_stoa, of_redis in runs]
            of_stoa, of_redis = map(statistics.median, zip(*runs, strict=True))
            name = f"{rows:,} rows per call" if rows > 1 else "buffered single rows"
            print(
                f"{name:21} Stoa {of_stoa:9,.0f} rows/s, unbuffered Redis {of_redis:9,.0f} rows/s: "
                f"{statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f}; target {target}x)"
            )


def measure(writes: list[Write], flush: Callable[[], None], rows: int, seconds: float) -> float:
    """Durable rows per second, with a thread for each of `writes`."""
    keys = [random.choices(range(KEYS), k=50_000) for _ in writes]
    started = time.perf_counter()

    def run(write: Write, own: list[int]) -> int:
        firsts, done = itertools.cycle(range(0, len(own), rows)), 0
        while time.perf_counter() < started + seconds:
            first = next(firsts)
            write(own[first : first + rows])
            done += rows
        return done

    with ThreadPoolExecutor(len(writes)) as pool:
        done = sum(pool.map(run, writes, keys))
    flush()
    return done / (time.perf_counter() - started)


@contextmanager
def running_stoa(directory: Path) -> Iterator[stoa.Client]:
    seeds, cluster = [f"127.0.0.1:{port}" for port in free_ports()], {"name": "bench", "id": random.randbytes(16).hex()}
    root = [{"node": at + 1, "zone": "abc"[at], "addr": seed} for at, seed in enumerate(seeds)]
    shared = {"cluster": cluster, "root": root, "bootstrap": {"nodes": 3}, "tls": {"dir": "certs", "create": True}}
    with ExitStack() as stack:
        log = stack.enter_context((directory / "nodes.log").open("a"))
        for node in root:
            own = {"node": node["node"], "zone": node["zone"], "listen": node["addr"], "data_dir": node["zone"]}
            (config := directory / f"{node['zone']}.yaml").write_text(json.dumps(shared | own))
            command = [str(PROGRAM), "node", f"--config={config}"]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)).kill)
        end = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                client = stack.enter_context(
                    stoa.connect(seeds, certs=directory / "certs", principal="admin", zone="a")
                )
                client.apply(stoa.Project("bench"))
                break
            except stoa.StoaError as error:
                if time.monotonic() > end:
                    raise RuntimeError(f"Stoa did not start:\n{Path(log.name).read_text()}") from error
                time.sleep(0.2)
        yield client


@contextmanager
def running_redis(directory: Path) -> Iterator[int]:
    """Yields the primary's port once both replicas follow it."""
    ports = free_ports()
    with ExitStack() as stack:
        for port in ports:
            (data := directory / f"redis-{port}").mkdir()
            options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always"
            options += " --repl-diskless-sync-delay 0" if port == ports[0] else f" --replicaof 127.0.0.1 {ports[0]}"
            command = ["redis-server", *options.split(), "--save", ""]
            server = stack.enter_context(subprocess.Popen(command, cwd=data, stdout=subprocess.DEVNULL))
            stack.callback(server.kill)
            while not is_listening(port):
                if server.poll() is not None:
                    raise RuntimeError("redis-server did not start")
                time.sleep(0.05)
        Redis(ports[0], 1).write([0], replicas=2)
        yield ports[0]


def free_ports() -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(3)]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


if __name__ == "__main__":
    main()
