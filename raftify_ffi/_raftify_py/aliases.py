"""A decorator that accepts the argument names of raftify-py's compiled modules as aliases."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, Final, cast

#: The attribute that stores a function's argument aliases, for code that compares signatures.
OTHER_NAMES: Final = "_other_names"


def also[F: Callable[..., Any]](**names: str) -> Callable[[F], F]:
    """Returns a decorator that adds keyword aliases. With `@also(fsm="store")`, `store` can also be passed as `fsm`."""

    def renamed(given: dict[str, Any]) -> dict[str, Any]:
        if names.keys().isdisjoint(given):
            return given
        # If an argument is passed under both names, leave the alias unchanged, so that Python rejects the call.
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
