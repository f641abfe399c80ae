"""A datastore's class body may not have mutable values that are not fields."""

import enum
import itertools
import logging
import re
from abc import ABC
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Annotated, ClassVar

import pytest

from raftify_ffi import Datastore, Table, Timed


@dataclass
class Cart:
    total: int = 0


@dataclass(frozen=True)
class Limits:
    values: object


class Cache:
    pass


class Colour(enum.Enum):
    RED = 1


MUTABLE = [{}, [], set(), bytearray(), defaultdict(int), deque(), Table(), itertools.count(), Cart(), Cache()]
MUTABLE += [("a", []), frozendict(a=[]), Limits([])]
HARMLESS = [1, "a", None, ("a", 1), frozenset("a"), frozendict(a=1), Limits(1), Colour.RED, timedelta(1), Path()]
HARMLESS += [logging.getLogger("shop"), re.compile("a"), Cart, list[int], int | None, Annotated[int, "a"], property()]


@pytest.mark.parametrize("value", MUTABLE, ids=lambda value: type(value).__name__)
def test_a_mutable_attribute_needs_an_annotation(value):
    with pytest.raises(TypeError, match=r"Logins.tokens is a mutable .* `tokens: ClassVar\[…\] = …`"):

        class Logins(Datastore):
            tokens = value

    class Constants(Datastore):
        tokens: ClassVar[object] = value

    class Overriding(Constants):
        tokens = value


def test_a_mutable_attribute_of_a_mixin_is_rejected_unless_the_datastore_declares_or_hides_it():
    class WithTokens:
        tokens = MUTABLE[0]

    with pytest.raises(TypeError, match=r"Logins.tokens, which it inherits from WithTokens, is a mutable dict"):

        class Logins(WithTokens, Datastore):
            count: int = 0

    class Declaring(WithTokens, Datastore):
        tokens: ClassVar[dict[str, str]]

    class Hiding(WithTokens, Datastore):
        tokens = None


def test_constants_types_and_loggers_need_no_annotation():
    type("Shop", (Datastore, Timed, ABC), {f"attribute{number}": value for number, value in enumerate(HARMLESS)})
