"""Where named training sets are stored. Training writes these files, and erasure searches them.

DEST/_training_sets/PROJECT/NAME/recipe.json
DEST/_training_sets/PROJECT/NAME/labels/
"""

import json
from contextlib import suppress

from .storage import Storage

DIRECTORY = "_training_sets"
RECIPE = "recipe.json"


def source_keys(training_set: Storage) -> list[str]:
    """The key columns of the history that a set's labels were read from, which may have renamed them."""
    with suppress(FileNotFoundError, KeyError, ValueError):
        return list(json.loads(training_set.read(RECIPE))["source"]["keys"])
    return []
