"""`Since`: the marker of what a class version adds. `additions.py` converts values between the versions."""

import dataclasses
import enum
from collections.abc import Callable
from typing import Final

import msgspec

#: The attribute of an enum that maps its added values to their versions.
ADDED_MEMBERS: Final = "__raftify_since__"
#: Begins the key of an added value in a `Literal`'s metadata. Each has its own, because msgspec merges markers by key.
VALUE_MARKER: Final = "raftify_since:"


@dataclasses.dataclass(frozen=True)
class Since:
    """Marks a field or an argument as added in a version of a `Replicated` class.

    Use it on an argument of a command or query, or on a field of the class, a part, a dataclass, a pydantic model, a
    `NamedTuple` or a `msgspec.Struct`. It needs a default, which existing data and the calls of older clients get. Until the version is
    active, it always starts with that default, and what a command stores in it is discarded. A key of a `TypedDict` has
    no default, so it must be `NotRequired`.

    Example:
        ```python
        class Accounts(Replicated, version=2):
            deposits: Annotated[int, Since(2)] = 0

            @command
            def deposit(self, name: str, note: Annotated[str, Since(2)] = "") -> None: ...
        ```
    """

    version: int

    def __post_init__(self) -> None:
        if type(self.version) is not int or self.version < 2:
            raise TypeError(f"Since({self.version!r}): the version must be an integer of at least 2")

    def members[E: enum.Enum](self, *names: str) -> Callable[[type[E]], type[E]]:
        """Marks members of an enum as added: `@Since(2).members("CANCELLED")` above its class. Until the version is
        active, a call that passes one is refused.
        """

        def mark(cls: type[E]) -> type[E]:
            members = getattr(cls, "__members__", {})
            if not names or not all(name in members for name in names):
                raise TypeError(
                    f"@Since({self.version}).members({', '.join(map(repr, names))}) must name members of the enum "
                    f"below it; {cls.__name__} has: {', '.join(members) or 'none'}"
                )
            added = {members[name].value: self.version for name in names}
            setattr(cls, ADDED_MEMBERS, vars(cls).get(ADDED_MEMBERS, {}) | added)
            return cls

        if not all(isinstance(name, str) for name in names):
            raise TypeError(f'Since({self.version}).members takes names, as in `.members("CANCELLED")`')
        return mark

    def values(self, *values: str | int) -> object:
        """Marks values of a `Literal` as added: `Annotated[Literal["cash", "card"], Since(2).values("card")]`. Until the
        version is active, a call that passes one is refused.
        """
        return msgspec.Meta(extra={f"{VALUE_MARKER}{value!r}": (value, self.version) for value in values})
