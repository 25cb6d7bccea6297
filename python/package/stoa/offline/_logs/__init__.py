"""Uses of a view's log: reading it, joining it with outcomes, and measuring skew and drift.

A log is an offline-only feature group, so this folder builds on `History.read` and training sets. Start at
`logged_rows.py`.
"""
