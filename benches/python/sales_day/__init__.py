"""The rehearsal of `stoa-bench sales-day`. Start at `day.py` for what happens, and at `model.py` for what is right."""
