"""Training sets: labels, the point-in-time join, statistics, and the comparison with what a view serves.

It only reads the rows of history tables. Start reading at `build.py`, then `join.py`.
"""
