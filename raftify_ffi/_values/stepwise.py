"""Conversions that can pause, because their values may be of any size."""

from collections.abc import Callable, Generator, Iterable
from typing import Any, Final

Convert = Callable[[Any], Any]
#: Yields between short steps, and returns a result.
Steps = Generator[None, None, Any]

ITEMS_PER_STEP: Final = 64


class Stepwise:
    """A conversion in steps. Calling it runs them all."""

    __slots__ = ("steps",)

    def __init__(self, steps: Callable[[Any], Steps]) -> None:
        self.steps = steps

    def __call__(self, value: Any) -> Any:
        steps = self.steps(value)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            return end.value


def converted(convert: Convert, value: Any) -> Steps:
    """Returns the converted value."""
    if isinstance(convert, Stepwise):
        return (yield from convert.steps(value))
    return convert(value)


def converted_items(convert: Convert, items: Iterable[Any]) -> Steps:
    """Returns a list of the converted items."""
    results = []
    for item in items:
        if isinstance(convert, Stepwise):
            results.append((yield from convert.steps(item)))
            yield
        else:
            results.append(convert(item))
            if not len(results) % ITEMS_PER_STEP:
                yield
    return results


def convert_entries(key: Convert, value: Convert, source: Any, target: Any) -> Steps:
    """Adds the converted entries of one mapping to another, and returns that."""
    if isinstance(value, Stepwise):
        for name, item in source.items():
            new_name = key(name)
            target[new_name] = yield from value.steps(item)
            yield
        return target

    # A table encodes or decodes its values, which may be large.
    per_step = ITEMS_PER_STEP if type(source) is type(target) is dict else 1
    for count, (name, item) in enumerate(source.items(), 1):
        new_name = key(name)
        target[new_name] = value(item)
        if not count % per_step:
            yield
    return target
