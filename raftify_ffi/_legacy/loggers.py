"""The logger interface of raftify-py, and the part of it that writes to `logging`."""

from __future__ import annotations

import abc
import enum
import logging
import os


class Severity(enum.IntEnum):
    """The levels of log records, with the numbers of `logging`."""

    TRACE = 5
    DEBUG = logging.DEBUG
    INFO = logging.INFO
    WARNING = logging.WARNING
    ERROR = logging.ERROR
    CRITICAL = logging.CRITICAL


class OverflowStrategy(enum.Enum):
    """The behaviour of a logger of raftify-py whose channel was full. Here no record is lost
    between a node and `logging`, so no call takes this value."""

    Block = "Block"
    Drop = "Drop"
    DropAndReport = "DropAndReport"

    def __str__(self) -> str:
        return self.name

    __repr__ = __str__


class AbstractLogger(abc.ABC):
    """The methods of a logger for `Raft.bootstrap(…, logger)`, which get the log of the node. Any
    object with these methods will do, and so will a `logging.Logger`; neither needs this base
    class."""

    @abc.abstractmethod
    def info(self, message: str) -> None:
        """Takes a log line of the level INFO."""

    @abc.abstractmethod
    def debug(self, message: str) -> None:
        """Takes a log line of the level DEBUG."""

    @abc.abstractmethod
    def trace(self, message: str) -> None:
        """Takes a log line of the level TRACE."""

    @abc.abstractmethod
    def error(self, message: str) -> None:
        """Takes a log line of the level ERROR."""

    @abc.abstractmethod
    def warn(self, message: str) -> None:
        """Takes a log line of the level WARNING."""

    @abc.abstractmethod
    def fatal(self, message: str) -> None:
        """Takes a log line of the level CRITICAL."""


class Slogger(AbstractLogger):
    """A logger of raftify-py that writes to a `logging` logger."""

    def __init__(self, logger: logging.Logger | None = None) -> None:
        self.logger = logger or logging.getLogger("raftify")

    @classmethod
    def default(cls) -> Slogger:
        """Returns a logger that writes to the `logging` logger named `raftify`."""
        return cls()

    @classmethod
    def new_file_logger(
        cls,
        log_path: str,
        level: Severity | int = Severity.INFO,
        chan_size: int | None = None,
        rotate_size: int | None = None,
        rotate_keep: int | None = None,
    ) -> Slogger:
        """Makes the `raftify` loggers write to a file too, from this level on, and returns a logger
        for them.

        The file is not rotated: for that give `logging` a handler of your own. Version 0.1.67 of
        raftify-py had no `level`, and its second argument was `chan_size`. So a second argument
        that is not a `Severity` counts as that, and has no effect.
        """
        lowest = level if isinstance(level, Severity) else Severity.INFO
        handler = logging.FileHandler(os.path.expanduser(log_path))
        handler.setLevel(lowest)
        logger = logging.getLogger("raftify")
        logger.setLevel(min(lowest, logger.getEffectiveLevel()))
        logger.addHandler(handler)
        return cls(logger)

    def info(self, message: str) -> None:
        """Logs the message at the level INFO."""
        self.logger.info(message)

    def debug(self, message: str) -> None:
        """Logs the message at the level DEBUG."""
        self.logger.debug(message)

    def trace(self, message: str) -> None:
        """Logs the message at the level TRACE (5)."""
        self.logger.log(Severity.TRACE, message)

    def error(self, message: str) -> None:
        """Logs the message at the level ERROR."""
        self.logger.error(message)

    def warn(self, message: str) -> None:
        """Logs the message at the level WARNING."""
        self.logger.warning(message)

    def fatal(self, message: str) -> None:
        """Logs the message at the level CRITICAL."""
        self.logger.critical(message)
