"""Tells the kit's calls from a datastore's own. A datastore has no parts, so a call with a path is the kit's."""

from typing import Final

import msgspec
from msgspec import msgpack

from ..._classes.definition.methods import Method
from ..._classes.definition.state_id import unwrap_query
from ..._errors import Refused
from ..._formats import HOSTED_KIT_FORMAT, INTERNAL_PREFIX
from ..._model.call_format import EncodedCall, read_call, split_expected, split_headroom
from ..._model.store_kind import KIT_CLASS

#: How Python's callers begin a call without a path, and one with a path.
_ROOT_CALL: Final = b"\x94"
_PART_CALL: Final = b"\x95"
#: The kit's heartbeats. The engine needs them at the start, when the kit is not loaded.
RENEWAL_PREFIXES: Final = tuple(
    _PART_CALL + b"".join(map(msgpack.encode, (part, 1, command)))
    for part, command in [("Leases", "renew"), ("Queues", "renew"), ("Queues", "renew_jobs")]
)


def is_kit_command(command: bytes) -> bool:
    if command.startswith(_ROOT_CALL):
        return False
    if command.startswith(_PART_CALL):
        return True
    call = _decoded(split_headroom(command.removeprefix(INTERNAL_PREFIX))[1])
    return call is not None and bool(call.path)


def own_query_prefix(class_name: str) -> bytes:
    return _ROOT_CALL + msgpack.encode(class_name)


def is_kit_query(query: bytes) -> bool:
    if query.startswith(_PART_CALL):
        return True
    try:
        _, query = split_expected(unwrap_query(query) or query)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return False
    call = _decoded(query)
    return call is not None and (bool(call.path) or call.cls == KIT_CLASS)


def is_kit_method(method: object) -> bool:
    """Returns whether a method belongs to `SharedState` itself."""
    return isinstance(method, Method) and method.owner is not None and method.owner.__raftify__.name == KIT_CLASS


def _decoded(data: bytes) -> EncodedCall | None:
    try:
        return read_call(data)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return None


def needs_newer_format(what: str, code: str) -> Refused:
    text = (
        f"{what} library format {HOSTED_KIT_FORMAT}, which starts once every member is upgraded and connected; start, "
        "upgrade or remove the members that `raftify_cli version show` waits for, and retry"
    )
    return Refused(text, code=code, data={"format": HOSTED_KIT_FORMAT}).of_the_library()
