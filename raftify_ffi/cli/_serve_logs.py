"""The log of `serve`, as text or as JSON."""

import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from .._ffi.logs import raft_log, shown_on_stderr


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            "node_id": getattr(record, "node_id", None),
            "term": getattr(record, "term", None),
            "exception": self.formatException(record.exc_info) if record.exc_info else None,
        }
        return json.dumps({name: value for name, value in fields.items() if value is not None})


@contextmanager
def logging_to_stderr(level: str, as_json: bool) -> Iterator[None]:
    """Prints the node's log. In JSON, the reason why `run` exits becomes a record too."""
    with shown_on_stderr(level.upper(), _JsonFormatter() if as_json else None):
        try:
            yield
        except SystemExit as error:
            if not as_json or not isinstance(error.code, str):
                raise
            raft_log.critical("%s", error.code)
            raise SystemExit(1) from None
