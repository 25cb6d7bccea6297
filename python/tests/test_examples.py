"""The examples run, and so does the first one of the manual."""

import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx
import joblib
import nbformat
import pytest
from nbclient import NotebookClient

import stoa
from support import eventually, process_of, state_of

EXAMPLES = Path(__file__).parents[1] / "examples"


def test_the_manual_defines_writes_and_reads() -> None:
    code = (EXAMPLES.parents[1] / "docs/guides/python.md").read_text().split("```python\n")[1].split("```")[0]
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == [
        "price",
        "0",
        "4.25",
        "1",
        "NaN",
    ]


def test_the_readme_serves_a_feature_and_builds_a_training_set() -> None:
    page = (EXAMPLES.parents[1] / "README.md").read_text()
    code, shown = (page.split(f"```{language}\n")[1].split("```")[0] for language in ("python", "text"))
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == shown


@pytest.mark.full
def test_the_notebook_trains_a_model_that_forked_workers_serve(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a busy machine, scikit-learn's threads would waste time spinning while they wait for each other.
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.setenv("IPYTHONDIR", str(here))
    notebook = NotebookClient(nbformat.read(EXAMPLES / "ranking.ipynb", 4)).execute()
    assert sum("image/png" in out.get("data", {}) for cell in notebook.cells for out in cell.get("outputs", [])) == 3
    eventually(lambda: state_of(process_of(here / "stoa-data")) == "Z")
    products = [5, 1082185, 995242]
    with ExitStack() as stack:
        client = stoa.local()
        stack.callback(client.stop)
        answer = client.view("grocer/rank_products@1").get(
            {"household_id": 1, "product_id": products}, max_age=0, timeout=60
        )
        assert answer.status("buyers") == ["not_found", "present", "present"]
        scores = joblib.load("ranker.joblib").predict_proba(answer.to_numpy())[:, 1]
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        command = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", f"--bind=fd://{port.fileno()}"]
        command += [
            "-k",
            "uvicorn_worker.UvicornWorker",
            "--no-control-socket",
            f"--pythonpath={EXAMPLES}",
            "service:app",
        ]
        stack.callback(stack.enter_context(subprocess.Popen(command, pass_fds=[port.fileno()])).terminate)
        url = f"http://127.0.0.1:{port.getsockname()[1]}/rank"
        ranked = httpx.post(url, json={"household_id": 1, "product_ids": products}, timeout=90, trust_env=False).json()
    assert [(one["score"], one["product_id"]) for one in ranked] == sorted(zip(scores, products, strict=True))[::-1]


@pytest.mark.full
def test_a_repository_moves_from_feast() -> None:
    output = subprocess.check_output([sys.executable, EXAMPLES / "from_feast/move.py"], text=True)
    assert "Without Feast: {'units': [7, 40, None], 'price': [12.25, 1.5, None]}" in output
