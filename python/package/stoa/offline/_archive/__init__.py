"""The archiver, which copies the cluster's change streams into history tables, and maintains those tables.

It knows nothing about training sets or repairs. Start reading at `archiver.py`, then `group_archiver.py`.
"""
