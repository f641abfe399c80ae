"""Decides what it means that a command has run out of memory (S17, divergence).

A rejection must not depend on a node's memory. But a fault stops every node, and again at each start, if all of them lack
the memory. So it is a fault only where the leader has made sure that the call is affordable (`verdicts.py`):

- Decoding the arguments is a fault of the node. Before library format 9, a leader of an older release may have logged a
  call that no node can decode. So there it is a fault only if no leader of this node's size would have accepted it.
- The application's own code rejects the command, because a caller can make it allocate any amount.
- So can the library's work for it, such as decoding rows and encoding the result. The other voters must confirm that
  rejection.
"""

import sys
import traceback
from typing import Final, NoReturn

import msgspec
from msgspec import msgpack

from .._apply.faults import Doubt
from .._capacity.object_sizes import contents_of
from .._capacity.plan import MemoryPlan
from .._classes.definition.datastore_hints import Benefit
from .._classes.definition.signature import ArgumentsOutOfMemory, Signature
from .._classes.size.decoding_memory import takes_sets
from .._formats import PRICED_MODELS_FORMAT

_LIBRARY_PACKAGE: Final = __name__.partition(".")[0]
#: Both the library and the application call these, so their frames do not tell whose work has failed.
_SHARED_PACKAGES: Final = sys.stdlib_module_names | {"msgspec", "pydantic"}


def raise_out_of_memory(
    error: MemoryError, signature: Signature, arguments: bytes | memoryview | msgspec.Raw, format: int, plan: MemoryPlan
) -> NoReturn:
    """Raises the fault or the rejection, on a node that has memory again. The text of a rejection must not change."""
    is_decoding = isinstance(error, ArgumentsOutOfMemory) and error.signature is signature
    original = error.__cause__ if is_decoding else None
    is_in_library = _is_raised_in_library(original or error)

    if (
        is_decoding
        and is_in_library
        and _is_well_formed(arguments)
        and (format >= PRICED_MODELS_FORMAT or _is_from_larger_leader(signature, arguments, plan))
    ):
        raise MemoryError(
            f"the node has run out of memory while decoding the {len(arguments):,} bytes of a call to {signature.where}, "
            "and needs more"
        ) from error

    doubt = Doubt("another node may have more memory") if is_decoding or is_in_library else None
    raise ValueError(f"{signature.where} needs more memory than this node has") from doubt


def _is_from_larger_leader(signature: Signature, arguments: bytes | memoryview | msgspec.Raw, plan: MemoryPlan) -> bool:
    """Uses the estimate that leaders of all releases share, and the highest limit that this node could have had."""
    limit = plan.unused(state_size=0, length=plan.max_proposal_size)
    return contents_of(memoryview(arguments), max_memory=limit, has_sets=takes_sets(signature)).memory > limit


def explain_held_rows(error: MemoryError, where: str) -> None:
    """Adds the usual cause to the fault of a node that has run out of memory in a command of an atomic class."""
    if isinstance(error, ArgumentsOutOfMemory):
        return
    traceback.clear_frames(error.__traceback__)  # they hold the rows
    error.args = (
        f"the node has run out of memory in {where}. A command of an atomic class keeps every row that it uses decoded, "
        "which can take 30 times its stored size. Give the node more memory until it has applied this command; "
        f"afterwards page through the table with several calls. {Benefit.LARGE_COMMANDS.hint}",
    )


def _is_raised_in_library(error: BaseException) -> bool:
    """Returns False for the application's code, which includes a `__post_init__` that the library has called."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    for frame in reversed(frames):
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package not in _SHARED_PACKAGES:
            return package == _LIBRARY_PACKAGE
    return True  # there was no memory for a traceback


def _is_well_formed(arguments: bytes | memoryview | msgspec.Raw) -> bool:
    """The leader cannot price a call whose lists claim more items than they have, but the decoder allocates for them."""
    try:
        msgpack.decode(arguments, type=msgspec.Raw)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return False
    return True
