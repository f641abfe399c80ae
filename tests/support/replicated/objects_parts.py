"""Helpers that the `test_objects_parts.py` files share."""

from typing import Any

from support.state_machines.classes_with_parts import Account, Lock, Shelf

WRONG: list[tuple[tuple[Any, ...], Any, tuple[Any, ...], str]] = [
    (("nothing",), Lock.claim, ("a",), r"Shop has no part 'nothing'; available parts: accounts, locks, shelves, till"),
    (("version",), Lock.claim, ("a",), r"Shop\.version is a plain field"),
    (("locks",), Lock.claim, ("a",), r"Shop\.locks is dict\[str, Lock\], so its name must be followed by a key"),
    (
        ("locks", 5),
        Lock.claim,
        ("a",),
        r"invalid key for Shop\.locks, which is dict\[str, Lock\]: Expected `str`, got `int`",
    ),
    (("locks", None), Lock.claim, ("a",), r"Expected `str`, got `None`"),
    (("shelves", "5"), Shelf.put, ("a",), r"Expected `int`, got `str`"),
    (("shelves", 5, "locks", (1,)), Lock.claim, ("a",), r"Shop\.shelves\.locks, .*Expected `array` of length 2"),
    (("till", "a"), Lock.claim, ("a",), r"Shop\.till has no part 'a'; available parts: none"),
    (("locks", "a", "claims"), Lock.claim, ("a",), r"Shop\.locks\.claims is a plain field"),
    (("locks", "a", *"b" * 5000), Lock.claim, ("a",), r"Shop\.locks has no part 'b'; available parts: none"),
    (("shelves.door",), Lock.claim, ("a",), r"Shop has no part 'shelves\.door'"),
    (("shelves", 5, "door.claims"), Lock.claim, ("a",), "plain field"),
    ((5,), Lock.claim, ("a",), r"expected the name of a part after Shop"),
    (("locks", "a"), Account.deposit, (5,), "Account"),
]
