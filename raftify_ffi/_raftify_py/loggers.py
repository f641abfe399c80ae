"""The logger interface of raftify-py, and an implementation backed by `logging`."""

import abc
import enum
import logging
import os


class Severity(enum.IntEnum):
    """Log levels, with the same numeric values as in `logging`."""

    TRACE = 5
    DEBUG = logging.DEBUG
    INFO = logging.INFO
    WARNING = logging.WARNING
    ERROR = logging.ERROR
    CRITICAL = logging.CRITICAL


class OverflowStrategy(enum.Enum):
    """What a raftify-py logger did when its channel was full.

    This library never drops records between a node and `logging`, so no function accepts this value.
    """

    Block = "Block"
    Drop = "Drop"
    DropAndReport = "DropAndReport"

    def __str__(self) -> str:
        return self.name

    __repr__ = __str__


class AbstractLogger(abc.ABC):
    """The interface of a logger passed to `Raft.bootstrap(…, logger)` to receive the node's log.

    Subclassing is optional: any object with these methods works, and so does a `logging.Logger`.
    """

    @abc.abstractmethod
    def info(self, message: str) -> None:
        """Logs a message at INFO level."""

    @abc.abstractmethod
    def debug(self, message: str) -> None:
        """Logs a message at DEBUG level."""

    @abc.abstractmethod
    def trace(self, message: str) -> None:
        """Logs a message at TRACE level."""

    @abc.abstractmethod
    def error(self, message: str) -> None:
        """Logs a message at ERROR level."""

    @abc.abstractmethod
    def warn(self, message: str) -> None:
        """Logs a message at WARNING level."""

    @abc.abstractmethod
    def fatal(self, message: str) -> None:
        """Logs a message at CRITICAL level."""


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
        """Adds a file handler for `level` and above to the `raftify` loggers, and returns a logger that uses them.

        The file is not rotated; add your own `logging` handler if you need rotation. In raftify-py 0.1.67 there was no
        `level`, and the second argument was `chan_size`. A second argument that is not a `Severity` is therefore
        treated as `chan_size`, and ignored.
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
