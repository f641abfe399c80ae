"""The rejection of a call by a release that is older than a value in a row, or in another field."""

import reprlib
from typing import Any

from ..._context.moment import RUNNING
from ..._errors import UNKNOWN_VALUE, Refused


def noted(error: Refused) -> Refused:
    """Rejects the running command even if that catches the error, because its fallback could overwrite the value."""
    if RUNNING.changes is not None:
        RUNNING.changes.rejection = error
    return error.of_the_library()


def unreadable_value(where: str, value: Any) -> Refused:
    """For an enum member, a `Literal` value or None."""
    text = (
        f"{where} holds the value {reprlib.repr(value)}, which this release's type does not have; run a release that has "
        "it on this node and retry, or change that value with `raftify_cli table set`"
    )
    return noted(Refused(text, code=UNKNOWN_VALUE, data={"field": where}))


def absent_value(where: str) -> Refused:
    """For a key of a `TypedDict`, or a field whose default was `UNSET`."""
    text = (
        f"{where} has no value, but this release requires one; run a release in which it is optional on this node and "
        "retry, or give it a value with `raftify_cli table set`"
    )
    return noted(Refused(text, code=UNKNOWN_VALUE, data={"field": where}))


def endangered_field(field: str, problem: str, alternative: str) -> Refused:
    """`field` is a name such as `User.nick`."""
    text = (
        f"{problem}. This release does not declare {field}, so it could lose or misplace that value; retry once the "
        f'leader runs a release that declares it. Otherwise {alternative}, or give up the values with retired=["{field}"]'
    )
    return noted(Refused(text, code=UNKNOWN_VALUE, data={"field": field}))
