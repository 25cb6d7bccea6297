"""The types that openapi-typescript generates from the served OpenAPI document, and the manual's example."""

import re
import subprocess
from pathlib import Path

import pytest

from cluster import REPOSITORY, Cluster

MODULES = Path(__file__).parent / "node_modules"
# The package `typescript` is version 5, because openapi-typescript needs its API.
TSC = "node_modules/typescript-7/bin/tsc"
# The compiler names each operation whose response has the type `unknown`.
EVERY_RESPONSE_HAS_A_TYPE = """
import type { operations } from "./stoa.js";

type Values<T> = T[keyof T];
type Body<Response> = Response extends { content: infer Content } ? Values<Content> : never;
type Untyped = Values<{ [Id in keyof operations]: unknown extends Body<Values<operations[Id]["responses"]>> ? Id : never }>;
export const none = (id: Untyped): never => id;

type Schemas = import("./stoa.js").components["schemas"];
export const logged = (read: Schemas["ReadRequest"], answer: Schemas["ReadAnswer"]): Schemas["LogEntry"] =>
  ({ request_id: "r", read, answer });
"""


@pytest.mark.full
@pytest.mark.skipif(not (MODULES / "openapi-typescript").exists(), reason="needs `npm ci` in tests/http")
def test_the_example_passes_strict_checks_and_reads(tmp_path: Path) -> None:
    def run(*command: str) -> str:
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    (example,) = re.findall(r"```ts\n(.*?)```", (REPOSITORY / "docs/guides/http.md").read_text(), re.DOTALL)
    with Cluster(tmp_path, http="guests: true", partitions=1) as cluster:
        cluster.load_example()
        (tmp_path / "node_modules").symlink_to(MODULES)
        (tmp_path / "package.json").write_text('{"type": "module"}')
        (tmp_path / "openapi.json").write_bytes(cluster.ask("GET", "/openapi.json").content)
        (tmp_path / "example.ts").write_text(example.replace("http://localhost:8080", cluster.url()))
        (tmp_path / "responses.ts").write_text(EVERY_RESPONSE_HAS_A_TYPE)
        run("node_modules/.bin/openapi-typescript", "openapi.json", "-o", "stoa.ts")
        strict = ["--strict", "--noUncheckedIndexedAccess", "--exactOptionalPropertyTypes", "--skipDefaultLibCheck"]
        run("node", TSC, *strict, "--module", "nodenext", "--target", "es2022", "example.ts", "responses.ts")
        row = cluster.ask("GET", "/v1/views/shop/rank@1/row?product_id=1").json()["rows"][0]
        assert run("node", "example.js") == f"{row['values']['price']} present\n"
