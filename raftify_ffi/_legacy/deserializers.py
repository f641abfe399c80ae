"""Functions that turn commands, contexts and snapshots into readable text. There are eight kinds,
kept for the whole process.

The functions only format. Commands stay opaque bytes to the library, and if a function raises, only
its text is missing. `cli_main` uses the function for `log_entry`, or else the one for `entry_data`,
where no `--decode` is given. Contexts and snapshots are not shown anywhere, so the functions of the
other kinds are kept and never called.
"""

from __future__ import annotations

from collections.abc import Callable

from .aliases import also

Deserializer = Callable[[bytes], object]

KINDS = (
    "entry_data",
    "entry_context",
    "confchange_context",
    "confchangev2_context",
    "message_context",
    "snapshot_data",
    "log_entry",
    "fsm",
)

_functions: dict[str, Deserializer] = {}


def set_deserializer(kind: str, function: Deserializer | None) -> None:
    """Sets the function for a kind (one of `KINDS`), or removes it if `function` is None."""
    if kind not in KINDS:
        raise ValueError(f"{kind!r}: there is no such kind; use one of {', '.join(KINDS)}")
    if function is None:
        _functions.pop(kind, None)
    else:
        _functions[kind] = function


def get_deserializer(*kinds: str) -> Deserializer | None:
    """Returns the first function that is set, in the order of the given kinds, or None."""
    return next((_functions[kind] for kind in kinds if kind in _functions), None)


def describe(data: bytes, *kinds: str) -> str:
    """Returns readable text for the bytes: what the function makes of them, or the bytes
    themselves."""
    function = get_deserializer(*kinds)
    if function is None:
        return repr(data)
    try:
        return str(function(data))
    except Exception as error:
        return f"{data!r} (not decoded: {type(error).__name__}: {error})"


@also(cb="function")
def set_entry_data_deserializer(function: Deserializer | None) -> None:
    """Sets the function with which `cli_main` shows commands if neither `--decode` nor
    `set_log_entry_deserializer` names one. None removes it."""
    set_deserializer("entry_data", function)


@also(cb="function")
def set_entry_context_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the contexts of entries, or removes it with None. It is never called,
    because this library does not show them."""
    set_deserializer("entry_context", function)


@also(cb="function")
def set_confchange_context_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the contexts of single changes of members, or removes it with None. It is
    never called, because this library does not show them."""
    set_deserializer("confchange_context", function)


@also(cb="function")
def set_confchangev2_context_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the contexts of `ConfChangeV2`, or removes it with None. It is never
    called, because this library does not show them."""
    set_deserializer("confchangev2_context", function)


@also(cb="function")
def set_message_context_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the contexts of raft messages, or removes it with None. It is never
    called, because this library does not show them."""
    set_deserializer("message_context", function)


@also(cb="function")
def set_snapshot_data_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the data of snapshots, or removes it with None. It is never called,
    because this library does not show them."""
    set_deserializer("snapshot_data", function)


@also(cb="function")
def set_log_entry_deserializer(function: Deserializer | None) -> None:
    """Sets the function with which `cli_main` shows commands where no `--decode` is given. It gets
    the bytes of a command and returns something readable. None removes it."""
    set_deserializer("log_entry", function)


@also(cb="function")
def set_fsm_deserializer(function: Deserializer | None) -> None:
    """Sets a function for the state of the store, or removes it with None. It is never called,
    because this library does not show the state."""
    set_deserializer("fsm", function)
