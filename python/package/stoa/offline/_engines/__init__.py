"""The SQL engines, DuckDB and Spark, behind one interface.

They scan tables and run queries without knowing what the rows mean. Start reading at `engine.py`.
"""
