"""`Hidden`: the text of a secret or token, in a form that cannot end up in a log or a pickle by accident."""

from typing import Final, NoReturn

#: The variable that the engine reads in place of each setting.
VARIABLE_BY_SETTING: Final = {"secret": "RAFTIFY_SECRET", "token": "RAFTIFY_ACCESS_TOKEN"}


class Hidden:
    """The value of the setting `name`. Only `reveal` returns the text."""

    __slots__ = ("_text", "name")

    def __init__(self, name: str, text: str) -> None:
        self.name = name
        self._text = text

    def reveal(self) -> str:
        return self._text

    def __repr__(self) -> str:
        return "<hidden>"

    def __eq__(self, other: object) -> bool:
        return self._text == other._text if isinstance(other, Hidden) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._text)

    def __copy__(self) -> Hidden:
        return self

    def __deepcopy__(self, memo: object) -> Hidden:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"an object that was given {self.name}=… cannot be pickled, because the pickle would contain the "
            f"{self.name}; use {self.name}_file=… or the variable {VARIABLE_BY_SETTING[self.name]} instead"
        )
