"""The programs that the tests need."""

import os
import shutil
from pathlib import Path
from typing import NoReturn

import pytest

REPOSITORY = Path(__file__).resolve().parents[4]
DOWNLOADS = Path(os.environ.get("STOA_KAFKA_DOWNLOADS", REPOSITORY / "target/kafka")).resolve()


def missing(reason: str) -> NoReturn:
    if os.environ.get("CI") == "true":
        pytest.fail(f"tests must not skip under CI=true: {reason}")
    pytest.skip(reason)


def need_java() -> None:
    for command in ("java", "mvn"):
        if not shutil.which(command):
            missing(f"Kafka and the schema registry need `{command}`")


def program(variable: str) -> str:
    """The program that an environment variable names."""
    return os.environ.get(variable) or missing(f"{variable} is not set")
