"""Scoring sets: a view's values for all keys at one time.

It lists the keys and passes them to the join of training sets as labels, so it has no rules of its own for values.
Start reading at `build.py`.
"""
