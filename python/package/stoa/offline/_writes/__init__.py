"""Writes that bypass the online store: backfills, inherited histories and offline-only feature groups.

It knows nothing about the archiver's internals or training sets. Start reading at `backfill.py`.
"""
