"""Values are read from Rust source and put into templates, or refused with a reason."""

from datetime import timedelta

import pytest

from constants import RustSource, SourceError
from placeholders import Placeholders, formatted


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("16_384", 16_384),
        ("1 << 2 + 1", 8),
        ("(1 << 4) - 7 / 2 * 3", 7),
        ("2 * crate::BASE as u64", 20),
        ("Duration::from_secs(3 * 60)", timedelta(minutes=3)),
        ("Duration::from_mins(2).as_millis() as u64", 120_000),
        ("BASE\n    * BASE", 100),
        ('"a::b as u64"', "a::b as u64"),
    ],
)
def test_an_expression_has_the_value_that_rust_gives_it(tmp_path, expression, value):
    write(tmp_path, {"lib.rs": f"const BASE: usize = 10;\npub const LIMIT: T = {expression}; // Why.\n"})
    assert RustSource(tmp_path).evaluate("LIMIT") == value


@pytest.mark.parametrize(
    "expression", ["0.5", "300 as u8", "(1 - 4) / 2", "7 % 2", "size_of::<u64>()", "if cfg!(loom) { 1 } else { 2 }"]
)
def test_an_unsupported_expression_is_refused_with_its_file(tmp_path, expression):
    write(tmp_path, {"lib.rs": f"const LIMIT: T = {expression};"})
    with pytest.raises(SourceError, match=r"in lib\.rs: unsupported expression"):
        RustSource(tmp_path).evaluate("LIMIT")


def test_a_name_in_comments_tests_or_build_output_is_unknown(tmp_path):
    constant = "const LIMIT: u64 = 1;"
    inline = f"/// {constant}\n#[cfg(test)]\nmod tests {{\n    {constant}\n}}\n"
    write(tmp_path, {"lib.rs": inline, "tests.rs": constant, "target/a.rs": constant, "tests/src/a.rs": constant})
    with pytest.raises(SourceError, match="unknown name LIMIT"):
        RustSource(tmp_path).evaluate("LIMIT")


def test_an_ambiguous_name_must_be_qualified(tmp_path):
    write(tmp_path, {"a/src/lib.rs": "const MAX: u64 = 1;", "b/src/c/mod.rs": "const MAX: u64 = 2;"})
    source = RustSource(tmp_path)
    assert (source.evaluate("a::MAX"), source.evaluate("b::c::MAX")) == (1, 2)
    with pytest.raises(SourceError, match=r"MAX is ambiguous: it is in a/src/lib\.rs, b/src/c/mod\.rs"):
        source.evaluate("MAX")


def test_a_name_in_rust_is_that_of_its_own_file_or_of_its_import(tmp_path):
    files = {
        "a/Cargo.toml": '[package]\nname = "stoa-a"',
        "a/src/limits.rs": "pub const MAX: u64 = 1;",
        "b/src/own.rs": "const MAX: u64 = 2;\nconst OWN: u64 = MAX;\nconst PATH: u64 = stoa_a::MAX;",
        "b/src/own/child.rs": "use super::MAX;\nconst PARENT: u64 = MAX;",
        "b/src/user.rs": "use stoa_a::limits::{\n    MAX, MIN,\n};\nconst IMPORTED: u64 = MAX;",
    }
    source = RustSource(write(tmp_path, files))
    assert [source.evaluate(name) for name in ["OWN", "PATH", "PARENT", "IMPORTED"]] == [2, 1, 2, 1]


CONFIG = """
pub use planner::Policy as PlannerPolicy;

impl Default for Policy {
    fn default() -> Self {
        Self { settle: Duration::from_mins(20), balance: true }
    }
}

impl Default for Placement {
    fn default() -> Self {
        let policy = PlannerPolicy::default();
        Self {
            settle_s: policy.settle.as_secs(),
            balance: policy.balance,
        }
    }
}

fn check() {
    check_range("placement.settle_s", self.settle_s.clamp(1, 2), 0, 1 << 30)?;
    check_range("min in placement.schedule", entry.min.into(), 1, settle_s)
}
"""


def fill(root, template):
    write(root, {"server/runtime/src/config.rs": CONFIG, "a.py": "ROWS = 4096\n", "page.md.in": template})
    return Placeholders(root).fill(root / "page.md.in")


def test_a_page_gets_defaults_and_ranges_below_the_name_of_its_template(tmp_path):
    comment, _, *lines = fill(
        tmp_path,
        "| `placement.settle_s` | {{Placement.settle_s}} | {{range}} |\n"
        "| `placement.schedule[].min` | {{low}} | {{high}} |\n"
        "${NAME} {{Placement.balance}} {{a.py ROWS | bytes}}\n",
    ).splitlines()
    assert comment.startswith("<!-- Generated from page.md.in:")
    assert lines == [
        "| `placement.settle_s` | 1,200 | 0 to 2^30 |",
        "| `placement.schedule[].min` | 1 | `settle_s` |",
        "${NAME} true 4,096 bytes",
    ]


@pytest.mark.parametrize("line", ["{{MISSING}}", "{{1 | miles}}", "| `other` | {{range}} |", "{{a.py MISSING}}"])
def test_a_bad_placeholder_is_reported_with_its_line(tmp_path, line):
    with pytest.raises(SourceError, match=r"^page\.md\.in:2: "):
        fill(tmp_path, f"# Title\n{line}\n")


@pytest.mark.parametrize(
    ("value", "form", "text"),
    [
        (2 << 30, "bytes", "2 GiB"),
        (1_536 << 10, "bytes", "1,536 KiB"),
        ((4 << 20) - 1, "bytes", "4,194,303 bytes"),
        (1_500_000, "us", "1,500 ms"),
        (timedelta(seconds=75), None, "75 s"),
        (timedelta(days=3_650), None, "3,650 days"),
    ],
)
def test_sizes_and_times_are_never_rounded(value, form, text):
    assert formatted(value, form) == text
