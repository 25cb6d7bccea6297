"""Recovers a Delta log in a directory from a power loss. deltalake publishes its files before they can be synced."""

import json
from pathlib import Path

from .storage import Storage


def remove_torn_files(storage: Storage) -> bool:
    """Returns whether there were any. A torn commit was never acknowledged, and a checkpoint only repeats commits."""
    log = Path(storage.uri, "_delta_log")
    commit, checkpoint = (max(log.glob(f"[0-9]*.{kind}"), default=None) for kind in ("json", "checkpoint.parquet"))
    hint, torn = log / "_last_checkpoint", []
    if checkpoint and not checkpoint.read_bytes().endswith(b"PAR1"):
        torn += [hint, checkpoint]
    torn += [file for file in (hint, commit) if file and file.exists() and not _is_json_lines(file)]
    for file in torn:
        file.unlink(missing_ok=True)
    return bool(torn)


def _is_json_lines(file: Path) -> bool:
    try:
        return bool([json.loads(line) for line in file.read_bytes().splitlines()])
    except ValueError:
        return False
