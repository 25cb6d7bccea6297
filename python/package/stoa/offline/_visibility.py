"""The `stoa` binary checks that this file exists, to learn that the package supports `delay` and related options.

Released binaries look for this path, so it must stay. The options are implemented in `_queries/visibility.py`.
"""
