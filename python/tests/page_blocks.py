"""Runs the code blocks of the manual's pages, and compares the output that they show."""

import re
import subprocess

# Includes the first download of Kafka.
COMMAND_SECONDS_MAX = 600


def run(command, shown=()):
    """The output must contain the `shown` lines in that order. In them, … matches anything."""
    done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    output = done.stdout + done.stderr
    assert done.returncode == int(command.partition("# exit status ")[2] or 0), f"{command}\n{output}"
    assert_shown(shown, output, command)


def assert_shown(shown, output, source):
    remaining = iter(output.splitlines())
    for line in shown:
        pattern = ".*".join(map(re.escape, line.split("…")))
        assert any(re.fullmatch(pattern, actual) for actual in remaining), f"{source}\nlacks: {line}\n{output}"


def run_console(code):
    """Runs each line that starts with `$ `. The lines below it are part of its output."""
    for entry in re.split(r"(?m)^\$ ", code)[1:]:
        command, *shown = entry.replace("\\\n", "").splitlines()
        run(command, shown)
