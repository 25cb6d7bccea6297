"""Recovery tests on clusters of real processes. The fixtures are in conftest.py."""
