"""Fits encoders. It computes only their constants; the expression engine applies them.

Start at `fit.py`. `rows.py` counts values, `columns.py` guards personal ones, and `expressions.py` writes the SQL.
"""
