"""Explains the error of a call that has reached another kind of cluster.

A node only reports that it cannot decode the request. That text is part of the log, so the caller replaces it.
"""

from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._errors import RaftError, Refused
from .call_format import is_call

SQL_CLUSTER: Final = (
    "this cluster is an SQL database (serve --sql), so it has no kit and no replicated class; use a second cluster "
    "that is started without --sql"
)
_IS_SQL: Final = {"cluster": "sql"}
_NO_SQL: Final = "this cluster has no SQL database; use a second cluster, and start it with `raftify_cli serve --sql`"
#: How an SQL node, and a node with a replicated class, begin the refusal of a request that they cannot decode.
_FROM_SQL: Final = ("that is no command for an SqliteStore", "that is no query for an SqliteStore")
_FROM_CLASS: Final = ("a command must be encoded as", "a query must be encoded as")
#: The prefixes of a transaction's request and of a connection's query, and the types of a plain command and query.
_SQL_PREFIXES: Final = (b"\xc1T", b"\xc1Q")
_SQL_TYPES: Final = (list[list[Any]], tuple[str, list[Any] | dict[str, Any], float | None])


def is_from_sql_cluster(error: Refused) -> bool:
    """Whether `check_cluster_kind` has raised it for a request that has reached an SQL cluster."""
    return error.code == "raftify.wrong_call" and error.data == _IS_SQL


def check_cluster_kind(request: bytes, refusal: Refused) -> None:
    """Raises a clearer `Refused` if the request is for the kit or a class and the cluster is SQL, or the reverse."""
    if refusal.text.startswith(_FROM_SQL) and is_call(request):
        text, data = SQL_CLUSTER, _IS_SQL
    elif refusal.text.startswith(_FROM_CLASS) and _is_sql(request):
        text, data = _NO_SQL, None
    else:
        return
    raise Refused(text, code="raftify.wrong_call", data=data, index=refusal.index).of_the_library() from None


def unreadable_result(error: Exception) -> RaftError:
    """Returns the error for a command whose result cannot be decoded. A byte-level store accepts any command."""
    return RaftError(
        f"the cluster applied the command, but its result is not what this call returns ({error}); upgrade this "
        "client if the cluster runs a newer version, or else check that the "
        "address belongs to the right cluster, and that its nodes run the store that this client expects",
        committed=True,
    )


def _is_sql(request: bytes) -> bool:
    for kind in _SQL_TYPES:
        try:
            return bool(msgpack.decode(request, type=kind))
        except ValueError, RecursionError, msgspec.MsgspecError:
            continue
    return request.startswith(_SQL_PREFIXES)
