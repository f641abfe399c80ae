"""A decorator that accepts arguments also under the names that the compiled modules of raftify-py
had for them."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

#: The attribute in which a function keeps its other names, for code that compares signatures.
OTHER_NAMES: Final = "_other_names"


def also(**names: str) -> Callable[[F], F]:
    """Returns a decorator for a function with other names for its arguments. With
    `@also(fsm="store")` the argument `store` may be given as `fsm`, too."""

    def renamed(given: dict[str, Any]) -> dict[str, Any]:
        if names.keys().isdisjoint(given):
            return given
        # If an argument is given under both names, one of them stays as it is, and Python refuses
        # the call.
        return {name if (name := names.get(key, key)) not in given else key: value for key, value in given.items()}

    def decorate(function: F) -> F:
        if inspect.iscoroutinefunction(function):

            @functools.wraps(function)
            async def call(*arguments: Any, **given: Any) -> Any:
                return await function(*arguments, **renamed(given))
        else:

            @functools.wraps(function)
            def call(*arguments: Any, **given: Any) -> Any:
                return function(*arguments, **renamed(given))

        setattr(call, OTHER_NAMES, names)
        return cast("F", call)

    return decorate
