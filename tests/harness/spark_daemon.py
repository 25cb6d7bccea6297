"""Forks Python workers with the slow imports already done. Spark replaces the worker of each task that fails."""

import pandas  # noqa: F401
import pyspark.worker  # noqa: F401
from pyspark.daemon import manager

if __name__ == "__main__":
    manager()
