"""Names the record fields within a result, so that a node can tell when a caller expects one that a migration has removed.

The names are stored in states and sent by clients, so their form must not change (docs/internals/objects-format.md).
"""

import functools
import typing
from collections.abc import Iterator

from ..._values.types.added_values import types_within
from ..._values.types.additions import steps_to_fields
from ..._values.types.renamed_types import as_stored
from ..._values.types.type_info import type_info
from ..definition.signature import Signature


@functools.lru_cache(maxsize=1024)
def result_fields(signature: Signature) -> frozenset[str]:
    """Returns the fields of the application's records in the result."""
    return frozenset(name for name, _ in _fields(signature))


@functools.lru_cache(maxsize=1024)
def unchecked_fields(signature: Signature) -> frozenset[str]:
    """Returns those whose absence the decoder would not notice, because they have a default or are read by position."""
    return frozenset(name for name, is_checked in _fields(signature) if not is_checked)


def _fields(signature: Signature) -> Iterator[tuple[str, bool]]:
    if not signature.result_kind.classes:
        return
    for kind, path, _ in types_within(as_stored(type_info(signature.result_kind.annotation))):
        if not hasattr(kind, "fields") or (typing.get_origin(kind.cls) or kind.cls).__module__.startswith(
            "raftify_ffi."
        ):
            continue

        place = "".join(f"{at[1] if step == 'tag' else at}." for step, at in path if step in ("key", "index", "tag"))
        for field, (step, at) in steps_to_fields(kind):
            if step == "index":
                yield f"{place}{at}:{field.encode_name}", False
            else:
                yield f"{place}{at}", field.required
