"""`benches/figures`: what it shows of a result, and how it continues a run. The numbers here are made up."""

import json
import subprocess
from pathlib import Path

import pytest

from constants import SourceError
from figures import measurements, pages
from figures.benchmarks import BENCHMARKS, Benchmark
from figures.figure import Figure, Target
from figures.outputs import MissingFigureError, Report
from figures.run import RESULTS, ROOT, Run, RunError, clean_commit

MISSED = Figure(2.5, "s", "restart time", Target("<=", 2.0, False))
BUSY = "the client had its core for 93 % of the time"


def test_the_pages_have_the_figures_of_the_results_file():
    assert (ROOT / RESULTS).exists(), "run benches/figures run"
    for page, text in pages.render(json.loads((ROOT / RESULTS).read_text()), ROOT).items():
        assert (ROOT / page).read_text() == text, "edit docs/site/templates/figures, and run benches/figures render"


@pytest.mark.parametrize(
    ("figure", "row"),
    [
        (Figure(24_349.0, "rows/s"), "24,300 rows/s | |"),
        (Figure(304_126), "304,126 | |"),
        (Figure(0.099_96, "ms"), "0.100 ms | |"),
        (MISSED, "**2.50 s** | ≤ 2 s | **no**"),
        (Figure(2.003, "s", target=Target("<=", 2.0, False)), "**2.003 s** | ≤ 2 s | **no**"),
        (Figure(99.998_9, "%", target=Target(">=", 99.999, False)), "**99.9989%** | ≥ 99.999% | **no**"),
        (Figure(99.997, "%", target=Target(">=", 99.9, True)), "99.997% | ≥ 99.9% | yes"),
        (Figure(1.0, "s", target=Target("<", 2.0, None), void="idle"), "1.00 s (void) | < 2 s | unknown"),
    ],
)
def test_rounding_never_hides_on_which_side_of_its_target_a_figure_is(figure, row):
    assert figure.row() == row


def test_missed_targets_and_void_results_are_listed():
    template = pages.Template({"time": MISSED, "rate": Figure(1.0, subject="reads", void="idle")})
    assert template.fill("page", "{{missed}}\n{{void}}") == "restart time\n- Reads: idle"


def test_a_target_that_no_template_shows_is_an_error():
    template = pages.Template({"time": MISSED})
    template.fill("page", "{{time}}")
    with pytest.raises(SourceError, match="time"):
        template.check_all_targets_are_shown()
    template.fill("page", "{{time | cell}}")
    template.check_all_targets_are_shown()


def test_a_section_depends_on_its_benchmark():
    text = "a\n{{if backup}}\n{{backup.rows}}\n{{else}}\nnone\n{{end}}\nz\n"
    assert pages.Template({"backup.rows": Figure(7)}).fill("page", text) == "a\n7\nz\n"
    assert pages.Template({"backups": Figure(7)}).fill("page", text) == "a\nnone\nz\n"
    with pytest.raises(SourceError, match="page:2: the results have no `backup.rows`"):
        pages.Template({}).fill("page", "a\n{{backup.rows}}")


def read_report(void, note):
    def part(name):
        sides = {"ours": {"value": 400.0}, "peer": {"value": 100.0}}
        holds = None if void else True
        return {"name": name, "value": 4.0, "unit": "x", "bar": ">= 3 x", "limit": 3.0, "holds": holds} | sides

    names = {
        "P1": ["server CPU vs. a TLS echo", "Redis HMGET", "Valkey MGET", "memcached"],
        "P9": ["vs. a copy", "vs. a small table"],
    }
    rows = [
        {"id": row, "void": void, "notes": [note], "parts": [part(name) | {"void": void} for name in parts]}
        for row, parts in names.items()
    ]
    curves = [{"name": name, "points": [{"rate": rate}]} for name, rate in [("Stoa", 450.0), ("Redis MGET", 90.0)]]
    return Report({"rows": rows, "curves": curves})


@pytest.mark.parametrize(
    ("void", "redis", "valkey"),
    [
        (None, "600", "400"),
        (BUSY, "at least 500", "at least 400"),
        ("the peer had its core for 60 % of the time", "500 (void)", "400 (void)"),
    ],
)
def test_only_a_busy_client_makes_a_void_read_rate_a_lower_bound(void, redis, valkey):
    valid = "Redis MGET: 100 requests/s; Stoa serves 600, or 6.00 x as many."
    found = measurements.reads(read_report(void, f"The comparison with Redis MGET is void: {void}" if void else valid))
    assert found["redis.stoa"].text() == redis
    assert found["valkey.stoa"].text() == valkey


def test_a_target_that_is_not_read_is_an_error():
    with pytest.raises(MissingFigureError, match="memcached"):
        read_report(None, "").check_all_targets_were_read()


def test_the_sales_day_shows_its_missed_targets():
    phase = {"name": "Restarts", "reads_per_second": 99.7, "read_p99_ms": {"Rust": 1.0, "Java": 20.0}}
    phase |= {"freshness_p99_ms": float("inf"), "memory_mib": 5.0, "memory_allowed_mib": 6.0}
    output = {
        "options": {"customers": 10_000, "orders": 10},
        "failed_writes": 0,
        "dropped_log_rows": 0,
        "checks": [{"name": "Values equal the model's", "checked": 1_000, "failed": 0}],
        "phases": [phase | {"missed": ["Java p99", "freshness"]}],
    }
    values = {f"sales_day.{name}": value for name, value in measurements.sales_day(output).items()}
    page = (Path(__file__).parent / "templates/figures/performance.md.in").read_text()
    section = page[page.index("{{if sales_day}}") :].partition("\n## ")[0]
    text = pages.Template(values).fill("page", section + "{{missed}}")
    assert "| Restarts | 100 | 1.00 | **20.0** | **inf** | 5.00 | 6.00 |" in text
    assert text.endswith("Java p99 on the sales day and freshness on the sales day")


@pytest.fixture
def programs(tmp_path):
    """This `stoa-bench` records its calls, and fails if a file has the name of its subcommand."""
    script = f"""#!/bin/sh
        echo "$1" >>{tmp_path}/calls
        [ ! -e {tmp_path}/"$1" ] || {{ cat {tmp_path}/"$1"; exit 1; }}
        echo '{{"rate": 1}}'
    """
    (tmp_path / "stoa").touch()
    (tmp_path / "stoa-bench").write_text(script)
    (tmp_path / "stoa-bench").chmod(0o755)
    return tmp_path


def calls(programs, commit="a", cpu="one", **options):
    """Runs two benchmarks, and returns those that were started."""
    (programs / "calls").write_text("")
    run = Run(commit, {"cpu": cpu}, programs, programs / "work")
    benchmarks = [
        Benchmark("backup", "stoa-bench backup", ""),
        Benchmark("http", "stoa-bench http", "", optional_seconds=9),
    ]
    run.measure(benchmarks, **options)
    run.publish(programs / RESULTS)
    return (programs / "calls").read_text().split()


def test_a_run_continues_only_on_the_same_commit_machine_and_build(programs):
    (programs / "backup").touch()
    with pytest.raises(RunError, match="backup failed"):
        calls(programs)
    assert not (programs / RESULTS).exists()
    (programs / "backup").unlink()
    assert calls(programs) == ["backup"]
    assert calls(programs) == []
    assert calls(programs, commit="b") == calls(programs, cpu="two") == ["backup", "http"]
    (programs / "stoa").write_text("rebuilt")
    assert calls(programs) == ["backup", "http"]


def test_an_optional_benchmark_waits_for_a_run_that_has_time(programs):
    assert calls(programs, seconds_max=8) == ["backup"]
    assert list(json.loads((programs / RESULTS).read_text())["benchmarks"]) == ["backup"]
    assert calls(programs) == ["http"]
    assert list(json.loads((programs / RESULTS).read_text())["benchmarks"]) == ["backup", "http"]


def test_the_results_omit_an_optional_benchmark_that_failed(programs):
    (programs / "http").touch()
    assert calls(programs) == ["backup", "http"]
    assert list(json.loads((programs / RESULTS).read_text())["benchmarks"]) == ["backup"]


def test_a_missed_target_is_a_result_and_not_a_failure(programs):
    line = "restore rate / load rate         0.80  target >= 1    MISSED"
    (programs / "backup").write_text(line + "\n")
    calls(programs)
    assert json.loads((programs / RESULTS).read_text())["benchmarks"]["backup"]["output"] == [line]


def test_only_the_results_and_pages_may_differ_from_the_commit(tmp_path):
    git = ["git", "-C", tmp_path, "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    subprocess.run([*git, "init", "--quiet"], check=True)
    subprocess.run([*git, "commit", "--quiet", "--allow-empty", "--message=Start"], check=True)
    for file in (RESULTS, *pages.PAGES):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).touch()
    assert len(clean_commit(tmp_path, pages.PAGES)) == 40
    (tmp_path / "main.rs").touch()
    with pytest.raises(RunError, match="main.rs"):
        clean_commit(tmp_path, pages.PAGES)


def test_every_benchmark_has_a_reader():
    assert {benchmark.name for benchmark in BENCHMARKS} | {"sales-day"} == {*measurements.REPORTS, *measurements.OTHERS}
