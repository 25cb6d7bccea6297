"""Erases keys from history tables, and hides them from readers until the tables are rewritten.

It must not know who calls it: the archiver, a reader or a command. Start reading at `forget.py`, then `sweep.py`.
"""
