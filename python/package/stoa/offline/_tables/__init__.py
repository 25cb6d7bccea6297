"""The storage layer: the format of a history table, and how tables are found, read and committed to.

It imports no other folder of `stoa.offline`, and runs no SQL. Start reading at `table.py`, then `state.py`.
"""
