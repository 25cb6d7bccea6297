"""Accepting the consequences of commands."""

import re

# For commands whose consequences are not what a test is about.
ACCEPT_LOSSES = "--accept=delete-rows,expire-rows,clear-features,delete-checkpoints,break-readers,delete-training-sets"


def acceptance_in(output: str) -> str | None:
    """The option that a refusal tells the user to pass."""
    found = re.search(r"pass --accept ([a-z,-]+)", output)
    return found and f"--accept={found[1]}"
