"""Forwards a node's log records to Python, with control characters escaped.

They go to the `raftify.raft`, `raftify.storage` and `raftify.transport` loggers, or to a logger supplied by the
application.
"""

import json
import logging
from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import contextmanager
from typing import Any, Final

from .._raftify_py.loggers import Slogger
from .._util.escape import escape, escape_traceback
from .._util.monkey_patching import handle_in_greenlet
from .._util.package_files import CODE_PREFIX

TRACE: Final = 5
#: How often a node checks its loggers for a changed level, in seconds.
LEVEL_POLL_INTERVAL_S: Final = 1.0

#: Loggers, keyed by the component that a record comes from.
Loggers = Mapping[str, logging.Logger]

_LEVEL_BY_NAME: Final = {
    "trace": TRACE,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "erro": logging.ERROR,
    "critical": logging.CRITICAL,
    "crit": logging.CRITICAL,
}
_LEGACY_LOGGERS_FILE: Final = f"{CODE_PREFIX}_raftify_py/loggers.py"


def _prepare_record(record: logging.LogRecord) -> bool:
    """A logging filter for this package's records. It escapes control characters in their message and traceback, and
    ensures that they have `node_id` and `term`."""
    if not record.pathname.startswith(CODE_PREFIX) or record.pathname == _LEGACY_LOGGERS_FILE:
        return True  # the application's own record, on a logger that it shares with a node
    for name in ("node_id", "term"):
        vars(record).setdefault(name, None)
    try:
        message = record.getMessage()
    except Exception:
        return True  # the handler reports an argument that cannot be formatted
    if (escaped := escape(message)) != message:
        record.msg, record.args = escaped, ()
    if record.exc_info and (error := record.exc_info[1]) is not None:
        record.exc_text = escape_traceback(error)  # formatters use this instead of formatting the exception
    return True


def escaping(logger: logging.Logger) -> logging.Logger:
    """Escapes this package's records on a logger, and returns it."""
    logger.addFilter(_prepare_record)
    return logger


def package_logger(name: str) -> logging.Logger:
    """Returns a logger on which this package's records are escaped. A filter does not apply to a logger's children."""
    return escaping(logging.getLogger(name))


def _node_logger(name: str) -> logging.Logger:
    logger = logging.getLogger(f"raftify.{name}")
    logger.addFilter(handle_in_greenlet)
    return escaping(logger)


_LOGGER_BY_TARGET: Final[Loggers] = {name: _node_logger(name) for name in ("raft", "storage", "transport")}
raft_log: Final = _LOGGER_BY_TARGET["raft"]


class NodeLog(logging.LoggerAdapter[logging.Logger]):
    """Logs on behalf of one node. Each message starts with the node's name, and each record has its `node_id`."""

    def __init__(self, node_id: int, logger: logging.Logger = raft_log) -> None:
        super().__init__(logger)
        self.node_id = node_id

    def process(self, msg: object, kwargs: MutableMapping[str, Any]) -> tuple[str, MutableMapping[str, Any]]:
        kwargs["extra"] = {"node_id": self.node_id, **kwargs.get("extra", {})}
        return f"node {self.node_id}: {msg}", kwargs


#: Maps levels to the methods of an application's logger: the minimum level, and the method names to try in order.
_METHODS_BY_LEVEL: Final = (
    (logging.CRITICAL, ("fatal", "critical")),
    (logging.ERROR, ("error",)),
    (logging.WARNING, ("warn", "warning")),
    (logging.INFO, ("info",)),
    (logging.DEBUG, ("debug",)),
    (0, ("trace", "debug")),
)


class _ToProgram(logging.Handler):
    """Forwards records to an object with the methods of `AbstractLogger`.

    As with any handler, a record is lost if the method raises.
    """

    def __init__(self, logger: object) -> None:
        super().__init__()
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        try:
            names = next(names for level, names in _METHODS_BY_LEVEL if record.levelno >= level)
            next(method for name in names if callable(method := getattr(self._logger, name, None)))(self.format(record))
        except Exception:
            self.handleError(record)


def loggers_of(given: Any) -> Loggers:
    """Returns a node's loggers. `given` is an `AbstractLogger` or compatible object, a `logging.Logger`, or None."""
    if isinstance(given, Slogger):
        given = given.logger
    if isinstance(given, logging.Logger):
        return _LOGGER_BY_TARGET if given.name == "raftify" else dict.fromkeys(_LOGGER_BY_TARGET, escaping(given))
    if not callable(getattr(given, "info", None)):
        if given is not None:
            raft_log.warning(
                "%r is not a logger, because it has no info() method; using the `logging` module instead", given
            )
        return _LOGGER_BY_TARGET
    # Keep this logger outside the `logging` hierarchy. Otherwise lines that the application writes through its own
    # logger would appear twice.
    own = logging.Logger("raftify", min(logging.INFO, _lowest(_LOGGER_BY_TARGET)))
    own.addHandler(_ToProgram(given))
    return dict.fromkeys(_LOGGER_BY_TARGET, escaping(own))


def _lowest(loggers: Loggers) -> int:
    return min(logger.getEffectiveLevel() for logger in loggers.values())


def level_name(loggers: Loggers = _LOGGER_BY_TARGET) -> str:
    """Returns the library's name for the lowest level enabled on any of the loggers.

    Records below that level are never passed to Python.
    """
    level = _lowest(loggers)
    for name in ("trace", "debug", "info", "warning", "error", "critical"):
        if level <= _LEVEL_BY_NAME[name]:
            return name
    return "off"


def hand_over(record: bytes, loggers: Loggers = _LOGGER_BY_TARGET) -> None:
    """Passes one JSON record from the queue to its logger, with `node_id` and `term` in `extra`."""
    facts = json.loads(record)
    logger = loggers.get(str(facts.get("target")), loggers["raft"])
    level = _LEVEL_BY_NAME.get(str(facts.get("level")).lower(), logging.INFO)
    if logger.isEnabledFor(level):
        logger.log(
            level, "%s", facts.get("message", ""), extra={"node_id": facts.get("node_id"), "term": facts.get("term")}
        )


@contextmanager
def shown_on_stderr(lowest: str = "INFO", formatter: logging.Formatter | None = None) -> Iterator[None]:
    """Prints node logs from the level `lowest` up to stderr, unless the application has configured logging itself."""
    logger = logging.getLogger("raftify")
    if any(target.hasHandlers() for target in _LOGGER_BY_TARGET.values()):
        yield
        return
    handler = logging.StreamHandler()
    handler.setFormatter(formatter or logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%Y-%m-%d %H:%M:%S"))
    level, propagate = logger.level, logger.propagate
    logger.addHandler(handler)
    # Otherwise each record would appear twice if the application configures logging later.
    logger.propagate = False
    if level == logging.NOTSET:
        logger.setLevel(lowest)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.propagate = propagate
        logger.setLevel(level)
