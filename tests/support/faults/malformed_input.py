"""Random plain data, the same for each seed: input that a decoder may get from any sender."""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any

#: Values at the edges of types and of their conversions.
_EDGES: Sequence[Any] = (
    None, True, False, 0, 1, -1, 2**63, 2**64, -(2**70), 10**400, 0.5, -0.0, 1e308, float("inf"), float("nan"),
    "", "1", "٣", "-5", "1e9", "a:1", "[::1]:2", "a:99999", "\x00", "\ud800", "x" * 5000, [], {},
)  # fmt: skip


def value(dice: random.Random, keys: Sequence[str], depth: int = 3) -> Any:
    """Returns any value that JSON can hold. The keys of objects are mostly those that the decoder
    looks for."""
    kind = dice.randrange(8 if depth else 6)
    if kind < 6:
        return dice.choice(_EDGES)
    if kind == 6:
        return [value(dice, keys, depth - 1) for _ in range(dice.randrange(4))]
    return {dice.choice(keys): value(dice, keys, depth - 1) for _ in range(dice.randrange(2 * len(keys)))}


def changed(dice: random.Random, good: Any, keys: Sequence[str]) -> Any:
    """Returns the same value with some of its parts changed."""
    if dice.random() < 0.2:
        return value(dice, keys)
    if isinstance(good, dict):
        return {key: changed(dice, part, keys) for key, part in good.items() if dice.random() < 0.95}
    if isinstance(good, list):
        return [changed(dice, part, keys) for part in good]
    return good


def texts(seed: int, count: int, good: Any) -> Iterator[str]:
    """Returns JSON that is like `good`, and some texts that are no JSON any more."""
    dice = random.Random(seed)
    keys = [*good, "raft", "1", "0", "other"]
    for number in range(count):
        text = json.dumps(changed(dice, good, keys))
        cut = dice.randrange(len(text) + 1) if number % 8 == 0 else len(text)
        yield text[:cut]
    # This is nested deeper than Python reads by itself.
    yield "[" * 100_000
    yield '{"peers":' * 100_000


def raises_nothing_but(
    expected: type[Exception] | tuple[type[Exception], ...], decode: Callable[[str], object], inputs: Iterator[str]
) -> int:
    """Checks that decoding raises nothing but `expected`. Returns the number of texts that were
    accepted."""
    taken = 0
    for text in inputs:
        try:
            decode(text)
            taken += 1
        except expected:
            pass
        except Exception as error:
            raise AssertionError(f"{type(error).__name__}: {error!s:.200} of {text[:300]!r}") from error
    return taken
