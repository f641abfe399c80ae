"""Tells an outage from a wrong configuration, at startup and in later calls."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from .. import (
    ClusterMismatch,
    ConnectionFailed,
    LeadershipLost,
    NotLeader,
    Overloaded,
    QuotaExceeded,
    RaftError,
    RaftTimeout,
    ResultLost,
    SessionExpired,
    TlsError,
    kit,
)
from .._model.credentials import URL_OPTIONS, misplaced_advice
from .._util.escape import escape

_OUTAGES: Final = (ConnectionFailed, LeadershipLost, NotLeader, Overloaded, RaftTimeout, ResultLost, SessionExpired)
_STARTUP_TIMEOUT_S: Final = 1.0


class ClusterUnavailable(ConnectionFailed, ConnectionError):
    """An outage, for frameworks that have no connection error of their own."""


def is_unavailable(error: BaseException | None) -> bool:
    """Returns whether the cluster is unreachable, overloaded or without a leader. A full quota is none of these."""
    return isinstance(error, _OUTAGES) and not isinstance(error, QuotaExceeded)


@contextmanager
def connection_errors() -> Iterator[None]:
    """Raises an outage as a `ConnectionError`. It also works as a decorator."""
    try:
        yield
    except ClusterUnavailable, ClusterMismatch, TlsError:  # the last two remain until an operator acts
        raise
    except RaftError as error:
        if not is_unavailable(error):
            raise
        raise ClusterUnavailable(error.message, committed=error.committed, retryable=error.retryable) from error


def reject_credentials(options: Iterable[str], setting: str, config_error: type[Exception]) -> None:
    """Raises `config_error` if a framework's options name a credential. Ignoring it could select one with more rights."""
    for given in options:
        name = str(given).lower()
        if name in ("token", "secret"):
            raise config_error(f"{setting} cannot have {given!r}; {misplaced_advice(name)}")
        if name in URL_OPTIONS:
            raise config_error(f"{setting} cannot have {given!r}; add {name}=… to the URL instead")


def check_cluster(url: str, setting: str, config_error: type[Exception], logger: logging.Logger) -> None:
    """Raises `config_error` if the URL is invalid, or leads to a cluster that cannot be used.

    If no cluster answers, it only logs an error. That may be an outage, and gunicorn stops altogether when one of its
    workers fails to start. The connection is closed afterwards, because servers often fork next.
    """
    try:
        shared = kit.connect_blocking(url, allow_in_event_loop=True)
    except RaftError as error:
        raise config_error(f"{setting} is invalid: {error}") from error
    try:
        with connection_errors():
            shared.within(_STARTUP_TIMEOUT_S).dict("startup").size()
    except ClusterUnavailable as error:
        logger.error("No cluster answers at %s; correct it, or start the cluster: %s", setting, escape(str(error)))
    except RaftError as error:
        raise config_error(f"cannot use the kit at {setting}: {escape(str(error))}") from error
    finally:
        shared.close()
