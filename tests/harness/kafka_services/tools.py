"""The programs that the tests need."""

import os
from typing import NoReturn

import pytest

full = pytest.mark.skipif(not os.environ.get("STOA_TEST_FULL"), reason="slow; set STOA_TEST_FULL=1")


def missing(reason: str) -> NoReturn:
    if os.environ.get("CI") == "true":
        pytest.fail(f"tests must not skip under CI=true: {reason}")
    pytest.skip(reason)


def program(variable: str) -> str:
    """The program that an environment variable names."""
    return os.environ.get(variable) or missing(f"{variable} is not set")
