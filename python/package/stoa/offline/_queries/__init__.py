"""SQL that interprets the rows of a history table: which are events, which count, and what they aggregate to.

The archiver, repairs and training sets share these queries. They never contact a cluster. Start reading at `events.py`.
"""
