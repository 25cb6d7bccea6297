"""The archiver's log on standard error. Like `util/log`, it follows `STOA_LOG` and `STOA_LOG_FORMAT`."""

import json
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime

from ..._terminal import LogFormatter, note
from ...errors import InvalidInput

_TARGET = "stoa_archive"
_DEFAULT_FILTER = "info"
# `CRITICAL` is for fatal errors, which no filter suppresses.
_LEVELS = {
    "off": logging.CRITICAL,
    "error": logging.ERROR,
    "warn": logging.WARNING,
    "info": logging.INFO,
    "debug": logging.DEBUG,
    "trace": logging.DEBUG,
}

log = logging.getLogger("stoa.archive")


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        line = {
            "timestamp": datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            "level": {"WARNING": "WARN", "CRITICAL": "ERROR"}.get(record.levelname, record.levelname),
            "target": _TARGET,
            "message": super().format(record),
            "fields": {},
        }
        return json.dumps(line)


def start_logging() -> Callable[[str], None]:
    """Also logs warnings and uncaught exceptions. Returns the function that reports a fatal error."""
    handler, formatter = logging.StreamHandler(), _formatter(os.getenv("STOA_LOG_FORMAT") or "text")
    handler.setFormatter(formatter)
    logging.basicConfig(handlers=[handler])
    logging.captureWarnings(capture=True)
    sys.excepthook = lambda *error: log.critical("the archiver has crashed", exc_info=error)
    threading.excepthook = lambda error: log.critical("a thread has crashed", exc_info=error.exc_value)
    try:
        log.setLevel(level_of(os.getenv("STOA_LOG") or _DEFAULT_FILTER))
    except InvalidInput as error:
        log.setLevel(level_of(_DEFAULT_FILTER))
        log.warning('invalid STOA_LOG, using "%s": %s', _DEFAULT_FILTER, error)
    # Other libraries log requests, which can contain credentials, below this level.
    logging.getLogger().setLevel(max(log.level, logging.WARNING))
    return log.critical if isinstance(formatter, _JsonFormatter) else note


def level_of(log_filter: str) -> int:
    """The level of the directive with the longest target that is a prefix of the archiver's."""
    levels = {"": _LEVELS["off"]}
    for directive in filter(None, map(str.strip, log_filter.split(","))):
        target, separator, level = directive.rpartition("=")
        if not separator and level.lower() not in _LEVELS:
            target, level = directive, "trace"
        if _TARGET.startswith(target):
            if level.lower() not in _LEVELS:
                raise InvalidInput(f"{level} is not one of {', '.join(_LEVELS)}")
            levels[target] = _LEVELS[level.lower()]
    return levels[max(levels, key=len)]


def _formatter(name: str) -> logging.Formatter:
    if name.lower() == "json":
        return _JsonFormatter()
    if name.lower() != "text":
        raise InvalidInput(f'STOA_LOG_FORMAT is "{name}"; expected `text` or `json`')
    formatter = LogFormatter("%(asctime)s %(levelname)s %(message)s", "%Y-%m-%dT%H:%M:%SZ")
    formatter.converter = time.gmtime
    return formatter
