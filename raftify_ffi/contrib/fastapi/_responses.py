"""Turns the library's errors into HTTP responses.

The text of an error can quote stored values and name the nodes, so it goes only to the log.
"""

import logging
from collections.abc import Mapping
from typing import Final

from fastapi.requests import HTTPConnection
from fastapi.responses import JSONResponse

from ... import ApplyError, InvalidArgument, RaftError, Refused, UniqueViolation
from ..._ffi.logs import package_logger

log: Final = package_logger("raftify.fastapi")

#: The statuses for the library's own refusals.
_LIBRARY_STATUSES: Final = {"raftify.wrong_call": 422, "raftify.version": 503}
_DETAILS: Final = {
    202: "The request has taken effect, but its result is lost.",
    400: "The request has an invalid value.",
    409: "Another record has the same value in a unique field.",
    422: "The request has an invalid value.",
    500: "Internal Server Error",
    503: "The service is unavailable. Try again later.",
    504: "The request may or may not have taken effect.",
}


def _status_of(error: RaftError) -> int:
    if isinstance(error, UniqueViolation):
        return 409
    if isinstance(error, Refused) and error.code in _LIBRARY_STATUSES:
        return _LIBRARY_STATUSES[error.code]
    if error.committed and not isinstance(error, ApplyError):
        return 202
    if error.retryable:
        return 503
    if error.committed is None:
        return 504
    return 400 if isinstance(error, InvalidArgument) else 500


class ErrorResponses:
    def __init__(self, statuses: Mapping[str, int]) -> None:
        for code, status in statuses.items():
            if not (isinstance(code, str) and isinstance(status, int) and 200 <= status <= 599):
                raise ValueError(
                    f"`statuses` of attach() has {code!r}: {status!r}, but must map the code of a refusal to an HTTP "
                    'status; write `{"not_found": 404}` for `Refused(…, code="not_found")`'
                )
        self._statuses = dict(statuses)

    async def respond(self, connection: HTTPConnection, error: RaftError) -> JSONResponse:
        if connection.scope["type"] != "http":
            raise error  # a WebSocket has no status

        if isinstance(error, Refused) and error.code in self._statuses:
            status = self._statuses[error.code]
            if not error._is_from_library:
                return JSONResponse({"detail": error.text, "code": error.code}, status)
            _log(connection, status, error)
            return JSONResponse({"detail": _DETAILS[_status_of(error)]}, status)

        status = _status_of(error)
        _log(connection, status, error)
        return JSONResponse({"detail": _DETAILS[status]}, status)


def _log(connection: HTTPConnection, status: int, error: RaftError) -> None:
    request = f"{connection.scope['method']} {connection.scope['path']}"
    if status != 500:
        level = logging.INFO if status == 409 else logging.WARNING
        log.log(level, "%s got status %d: %s", request, status, error)
    elif isinstance(error, Refused) and error.code is None:
        text = "%s got status 500, because the refusal has no `code=` to list in `statuses` of attach(): %s"
        log.error(text, request, error)
    elif isinstance(error, Refused) and not error._is_from_library:
        text = "%s got status 500, because `statuses` of attach() lacks the refusal's code %r: %s"
        log.error(text, request, error.code, error)
    else:
        log.error("%s got status 500", request, exc_info=error)
