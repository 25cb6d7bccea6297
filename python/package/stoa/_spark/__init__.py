"""Writes and backfills of Spark DataFrames, on the executors. Start with `load.py`.

Only the DataFrame API is used, because Spark Connect has no SparkContext. Writes do not need the `offline` extra.
"""
