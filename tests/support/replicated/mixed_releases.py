"""Calls a `Pair` as a caller of any release does."""

from typing import Any

from msgspec import Raw, msgpack

from raftify_ffi._classes.definition.methods import Query
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._errors import Refused, apply_error

from .datastores import Pair


def call(pair: Pair, method: Any, *arguments: Any, lists_fields: bool = True) -> Any:
    """Calls a command or a query. Without `lists_fields`, the note is that of release 0.9.0."""
    signature = signature_of(method)
    given = msgpack.decode(signature.write(arguments, {}), type=dict[str, Raw])
    if not lists_fields and "$caller" in given:
        note = msgpack.decode(given["$caller"], type=dict[str, Raw])
        kept = {key: value for key, value in note.items() if key not in ("fields", "retired")}
        given["$caller"] = Raw(msgpack.encode(kept))
    data = pair.leader.interface.beginning(method.name) + msgpack.encode(given)

    if isinstance(method, Query):
        return signature.result(pair.follower.query(data))
    (outcome,) = pair.commit(data)
    if isinstance(outcome, Refused):
        raise apply_error(outcome.to_text(), committed=False)
    assert isinstance(outcome, bytes), outcome
    return signature.result(outcome)


def record(kind: str, name: str, *fields: str) -> str:
    """Returns the source of a record's class."""
    heads = {
        "dataclass": f"@dataclass\nclass {name}",
        "frozen": f"@dataclass(frozen=True)\nclass {name}",
        "model": f"class {name}(BaseModel)",
        "struct": f"class {name}(Struct)",
        "tuple": f"class {name}(NamedTuple)",
        "dict": f"class {name}(TypedDict, total=False)",
    }
    return f"{heads[kind]}:\n" + "".join(f"    {field}\n" for field in fields)
