"""`Json`: the annotation for any JSON value.

msgspec decodes a value of a class that it does not know without a type, and then checks it with `isinstance`. So every
decoder validates `Json`, wherever it occurs in a type.
"""

import functools
from collections.abc import Iterable
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from msgspec import ValidationError

#: The most levels of lists and dicts. An argument has fewer, so that a command can store it inside another value.
MAX_DEPTH: Final = 100
MAX_ARGUMENT_DEPTH: Final = 64
#: Decoders recurse only this far, so that their result does not depend on the room on the stack.
_QUICK_DEPTH: Final = 8

JSON_SCALARS: Final[frozenset[type]] = frozenset((type(None), bool, int, float, str))
_TYPES: Final = JSON_SCALARS | {list, dict}


class JsonType(type):
    """The metaclass of `Json`, and of the types of the values within it."""

    #: The levels of lists and dicts that a value may still have.
    depth: int

    def __instancecheck__(cls, value: object) -> bool:
        """Raises instead of returning False, so that the decoder's error has the reason."""
        if json_size(value, min(cls.depth, _QUICK_DEPTH)):
            return True

        level = [value]
        for _ in range(cls.depth + 1):
            kinds = set(map(type, level))
            if wrong := sorted(kind.__name__ for kind in kinds - _TYPES):
                raise ValidationError(f"Json cannot hold {wrong[0]}; convert it to a string")
            if kinds.isdisjoint((list, dict)):
                return True
            if set(map(type, chain.from_iterable(one for one in level if type(one) is dict))) - {str}:
                raise ValidationError("the keys of a dict in Json must be strings; convert them with str()")
            level = _items_of(level)
        raise ValidationError(f"Json is nested more than {MAX_DEPTH} levels deep; flatten it")

    def __get_pydantic_core_schema__(cls, source: object, handler: Any) -> Any:
        """Lets FastAPI and pydantic use the same annotations."""
        return handler(Any)


@functools.cache
def json_type(depth: int) -> Any:
    return JsonType(
        "Json", (), {"depth": depth, "__module__": __name__, "__doc__": "The annotation for any JSON value."}
    )


def json_size(value: Any, depth: int) -> int:
    """Returns the size of valid `Json` with at most `depth` levels (`large_values.py`), and 0 for any other value."""
    size = 1
    if type(value) is list:
        items = value
    elif type(value) is dict:
        items = value.values()  # type: ignore[assignment]
        for key in value:
            if type(key) is not str:
                return 0
            size += len(key)
    elif type(value) is str:
        return size + len(value)
    else:
        return int(type(value) in JSON_SCALARS)

    if depth == 0:
        return 0
    for item in items:
        if type(item) is str:
            size += len(item)
        elif type(item) not in JSON_SCALARS:
            if not (inner := json_size(item, depth - 1)):
                return 0
            size += inner
    return size + len(value)


def _items_of(values: list[Any]) -> list[Any]:
    containers = (one.values() if type(one) is dict else one for one in values if type(one) in (list, dict))
    return list(chain.from_iterable(containers))


def check_argument_depth(arguments: dict[str, Any]) -> None:
    """Raises `ValidationError` if an argument, decoded without its type, is nested too deeply."""
    containers: list[tuple[Iterable[Any], int]] = [(arguments.values(), 0)]
    while containers:
        items, depth = containers.pop()
        if depth > MAX_ARGUMENT_DEPTH:
            raise ValidationError(f"an argument is nested more than {MAX_ARGUMENT_DEPTH} levels deep; flatten it")
        for item in items:
            if type(item) is dict:
                containers.append((item.values(), depth + 1))
            elif type(item) is list:
                containers.append((item, depth + 1))


if TYPE_CHECKING:
    #: The annotation for any JSON value, in fields, arguments and results. Type checkers treat it as `Any`.
    Json = Any
else:
    Json = json_type(MAX_DEPTH)
