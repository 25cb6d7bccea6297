"""Real Kafka, schema registry and worker processes on loopback. Start reading at `pipeline.py`."""
