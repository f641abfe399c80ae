"""A process-wide registry of functions that format commands, contexts and snapshots as text. There are eight kinds.

The functions are for display only. The library still treats commands as opaque bytes, and if a function raises, only
its output is missing. Without `--decode`, `cli_main` uses the `log_entry` function, falling back to `entry_data`.
Contexts and snapshots are never displayed, so the other kinds are stored but never called.
"""

from collections.abc import Callable

from .aliases import also

Deserializer = Callable[[bytes], object]


_functions: dict[str, Deserializer] = {}


def set_deserializer(kind: str, function: Deserializer | None) -> None:
    """Sets the function for a kind, or removes it if `function` is None."""
    if function is None:
        _functions.pop(kind, None)
    else:
        _functions[kind] = function


def get_deserializer(*kinds: str) -> Deserializer | None:
    """Returns the function for the first of `kinds` that has one, or None."""
    return next((_functions[kind] for kind in kinds if kind in _functions), None)


@also(cb="function")
def set_entry_data_deserializer(function: Deserializer | None) -> None:
    """Sets the function that `cli_main` uses to display commands. Pass None to remove it.

    Both `--decode` and `set_log_entry_deserializer` take precedence over it.
    """
    set_deserializer("entry_data", function)


@also(cb="function")
def set_entry_context_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for entry contexts. Pass None to remove it.

    It is never called, because this library does not display them.
    """
    set_deserializer("entry_context", function)


@also(cb="function")
def set_confchange_context_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for the contexts of single membership changes. Pass None to remove it.

    It is never called, because this library does not display them.
    """
    set_deserializer("confchange_context", function)


@also(cb="function")
def set_confchangev2_context_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for `ConfChangeV2` contexts. Pass None to remove it.

    It is never called, because this library does not display them.
    """
    set_deserializer("confchangev2_context", function)


@also(cb="function")
def set_message_context_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for the contexts of Raft messages. Pass None to remove it.

    It is never called, because this library does not display them.
    """
    set_deserializer("message_context", function)


@also(cb="function")
def set_snapshot_data_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for snapshot data. Pass None to remove it.

    It is never called, because this library does not display snapshot data.
    """
    set_deserializer("snapshot_data", function)


@also(cb="function")
def set_log_entry_deserializer(function: Deserializer | None) -> None:
    """Sets the function that `cli_main` uses to display commands if `--decode` is not given.

    It receives the bytes of a command and returns a printable value. Pass None to remove it.
    """
    set_deserializer("log_entry", function)


@also(cb="function")
def set_fsm_deserializer(function: Deserializer | None) -> None:
    """Sets the deserializer for the store's state. Pass None to remove it.

    It is never called, because this library does not display the state.
    """
    set_deserializer("fsm", function)
