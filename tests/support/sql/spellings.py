"""Generates the spellings that SQLite accepts for its transaction control statements."""

import random

_GAPS = [" ", " ", "\t", "\r\n", "\f", "/**/", " /* ; COMMIT */ ", "-- ROLLBACK\n", " \ufeff"]
_STARTS = ["", "", "\ufeff", ";", "\n", "/* a */", "-- a\r\n"]
_ENDS = ["", "", ";", " ;\r\n", "; -- done", "/* done */"]
#: SQLite ignores these. Some of them are keywords elsewhere.
_TRANSACTION_NAMES = ["t1", "immediate", "savepoint", "end", '"to"', "'a;b'", "[x y]", "`a``b`", "é"]
#: No two of these name the same savepoint.
SAVEPOINT_NAMES = ["a", "b", "é", "É", "ß", "ss", "a b", 'a"b', "a'b", "a`b", "'a'", "to", "release", "", " a", "1"]


class Spellings:
    def __init__(self, choices: random.Random) -> None:
        self._choices = choices

    def begin(self, mode: str = "") -> str:
        return self._statement("BEGIN", mode or self._maybe("DEFERRED"), *self._transaction())

    def commit(self) -> str:
        return self._statement(self._choices.choice(["COMMIT", "END"]), *self._transaction())

    def rollback(self) -> str:
        return self._statement("ROLLBACK", *self._transaction())

    def savepoint(self, name: str) -> str:
        return self._statement("SAVEPOINT", self._quoted(name))

    def release(self, name: str) -> str:
        return self._statement("RELEASE", self._maybe("SAVEPOINT"), self._quoted(name))

    def rollback_to(self, name: str) -> str:
        return self._statement("ROLLBACK", *self._transaction(), "TO", self._maybe("SAVEPOINT"), self._quoted(name))

    def _maybe(self, word: str) -> str:
        return self._choices.choice(["", word])

    def _transaction(self) -> list[str]:
        return self._choices.choice([[], ["TRANSACTION"], ["TRANSACTION", self._choices.choice(_TRANSACTION_NAMES)]])

    def _quoted(self, name: str) -> str:
        forms = [f"[{name}]", *(quote + name.replace(quote, 2 * quote) + quote for quote in "'\"`")]
        return self._choices.choice([*forms, name] if name.isalpha() and name != "to" else forms)

    def _statement(self, *words: str) -> str:
        choose = self._choices.choice
        first, *rest = filter(None, words)
        text = choose(_STARTS) + first + "".join(choose(_GAPS) + word for word in rest) + choose(_ENDS)
        return "".join(choose([char, char.swapcase()]) if char.isascii() else char for char in text)
