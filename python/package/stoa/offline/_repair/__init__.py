"""Restores the online store from history: refills, rebuilds and rollbacks.

It reads tables that the archiver has written, but does not import the archiver. Start reading at `refill.py`.
"""
