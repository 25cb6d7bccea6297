"""A seeded test of two real clusters against an in-memory model. See "Platform model" in docs/internals/testing.md."""

import sys
from pathlib import Path

# Only pytest puts the harness on the path, and `python -m` runs this package without pytest.
sys.path.append(str(Path(__file__).resolve().parents[2] / "harness"))
