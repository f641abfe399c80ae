"""Redis's glob-style key patterns, for `delete_pattern`."""

import re
from itertools import takewhile
from typing import Final

#: An escaped character, a character class, or any other character. The end of the pattern also closes a class.
_TOKEN: Final = re.compile(r"\\.|\[\^?(?:\\.|[^\]]-.|[^\]])*\]?|.", re.DOTALL)
_CLASS_ITEM: Final = re.compile(r"\\(.)|([^\]])-(.)|([^\]])", re.DOTALL)


def escape(text: str) -> str:
    """Returns the pattern that matches only this text."""
    return re.sub(r"[*?\[\\]", r"\\\g<0>", text)


class Pattern:
    def __init__(self, pattern: str) -> None:
        tokens = _TOKEN.findall(pattern)
        literals = [token[-1] for token in takewhile(lambda token: token[0] not in "*?[", tokens)]
        #: The text that every matching key starts with.
        self.prefix = "".join(literals)
        #: Whether every key with that prefix matches.
        self.is_prefix = set(tokens[len(literals) :]) == {"*"}
        parts = [""]
        for token in tokens:
            if token == "*":
                parts.append("")
            else:
                parts[-1] += _regex_of(token)
        parts[-1] += r"\Z"
        self._first, *self._others = (re.compile(part, re.DOTALL) for part in parts)

    def matches(self, key: str) -> bool:
        """Finds the parts between the stars one by one. A single regular expression could take exponential time."""
        found = self._first.match(key)
        for part in self._others:
            found = found and part.search(key, found.end())
        return found is not None


def _regex_of(token: str) -> str:
    if token == "?":
        return "."
    if token[0] != "[":
        return re.escape(token[-1])
    is_negated = token.startswith("[^")
    items = _CLASS_ITEM.findall(token, 1 + is_negated)
    ranges = "".join("-".join(map(re.escape, sorted("".join(item)))) for item in items)
    if not ranges:
        return "." if is_negated else "(?!)"
    return f"[{'^' * is_negated}{ranges}]"
