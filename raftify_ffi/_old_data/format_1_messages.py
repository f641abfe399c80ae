"""The wording that library format 1 uses for messages that can become part of the replicated state.

Nodes compare only whether a command raised, not its message (S17, divergence). But an application's command can catch
an error from a kit part and store or return the text, and a job stores the reason for its last failure. Those texts
must be identical on every node and in every replay, so they change only with the library format (S24).
"""

from typing import Final

#: The first library format with the current wording.
_REWORDED_FORMAT: Final = 2

#: Maps each current message template to its format 1 wording. Never edit the values.
FORMAT_1_TEMPLATES: Final = {
    "key {key!r} in the dict {name!r} has version {actual}, not the expected {expected}; read it again and retry": (
        "{key!r} has version {actual} in the dict {name!r}, and not {expected}: somebody else has changed it"
    ),
    "changes to the dict {name!r} after version {version} are no longer kept; read the dict again, then resume": (
        "the changes of the dict {name!r} after version {version} are not kept any more; "
        "read the dict, and go on from there"
    ),
    "owner {owner!r} already holds or is waiting for {name!r}; use a separate owner for each lease": (
        "{owner!r} has a claim of {name!r}; each claim has an owner of its own"
    ),
    "the rate limiter {name!r} can never admit {count} in one call, because its burst is {burst}": (
        "the limit {name!r} never lets {count} pass at once, but {burst}"
    ),
    "no queue named {name!r}; a queue is created by its first job, worker or timer. Existing queues: {existing}": (
        "there is no queue {name!r}; it begins with its first job, worker or timer. There are: {existing}"
    ),
    "the timer {name!r} would never fire: no date matches its schedule": (
        "the timer {name!r} would never fire: there is no such day"
    ),
    "the lease expired": "its lease has ended",
    "randbytes(): n must not be negative, but is {n}": "there are no {n} bytes",
    "cannot draw an integer from the empty range({first}, {end})": (
        "there is no whole number from {first} up to, and without, {end}"
    ),
    "choice(): the sequence must not be empty": "there is nothing to choose from",
    "sample(): k must be from 0 to {size}, the number of options, but is {k}": (
        "there are no {k} different ones among {size}"
    ),
    "{kind}.{name} is declared, but __init__ does not set it": "{kind}.{name} is declared, and __init__ does not set it",
    "{kind}.{name} is set but not declared; add `{name}: <type>` to {kind}": (
        "{kind}.{name} is set and not declared; write `{name}: its type` in {kind}"
    ),
}


def message_in(format: int, template: str, /, **values: object) -> str:
    """Fills in a message template, using the wording of that library format."""
    old = FORMAT_1_TEMPLATES[template]  # looked up in every format, so that a reworded template fails its tests
    return (old if format < _REWORDED_FORMAT else template).format(**values)
