"""The `REGEXP` operator, compared with `re`."""

import random
import re
import time
import warnings
from pathlib import Path

import pytest

from raftify_ffi import Refused
from raftify_ffi._sql.commands import write_query
from raftify_ffi._sql.legacy.regexp import Pattern, regexp
from support.sql.store_driver import copied, opened

TOKENS = [
    *"aabbAé1_ \n.^$||*+?()[]-{},",
    *[
        "(a|b)",
        "(?:ab*)",
        "(?P<n>a?)",
        "[a-c]",
        "[^a]",
        "[\\d_]",
        "[]a]",
        "[^\\W]",
        "{2}",
        "{1,2}",
        "{,2}",
        "{2,}",
        "*?",
    ],
    *(f"\\{name}" for name in ("d", "D", "w", "W", "s", "S", "b", "B", "A", "Z", "n", ".", "x41", "u00c9")),
]


@pytest.mark.parametrize("seed", range(2))
def test_generated_patterns_match_as_in_re(seed: int) -> None:
    choices, compared = random.Random(seed), 0
    for _ in range(500):
        pattern = choices.choice(["", "", "(?i)", "(?m)", "(?is)"]) + "".join(
            choices.choices(TOKENS, k=choices.randint(0, 6))
        )
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", FutureWarning)
                expected = re.compile(pattern)
        except re.error:
            continue
        # `re` matches \B in an empty string. The frozen matcher does not.
        texts = ["".join(choices.choices("aabAÉé1_ \n.-]{", k=choices.randint("\\B" in pattern, 6))) for _ in range(10)]
        try:
            found = [regexp(pattern, text) for text in texts]
        except ValueError:
            assert re.search(r"[*+?}]\+|\(\?[^:P]|\[.*\\b", pattern, re.DOTALL), "only these forms are unsupported"
        else:
            compared += 1
            assert found == [expected.search(text) is not None for text in texts], (pattern, texts)
    assert compared > 200


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        (r"(a)\1", "unsupported escape"),
        ("a(?=b)", "unsupported syntax"),
        ("(a", "unbalanced"),
        ("[a", "incomplete"),
        ("[b-a]", "invalid range"),
        ("((){9999}){9999}", "too large"),
        ("(a{0}a{0}){9999}", "too large"),
        ("(" * 99, "nested too deeply"),
        ("(a?){3000}b", "steps"),
    ],
)
def test_an_unsupported_or_expensive_pattern_is_rejected(pattern: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        regexp(pattern, "a" * 1000)


@pytest.mark.usefixtures("sql_statements")
async def test_regexp_works_in_queries_and_writes_from_format_2(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:
        db.format = 1
        assert "no such function" in str((await db.run("SELECT 'a' REGEXP 'a'"))[0])
        db.format = 2
        await db.run("CREATE TABLE t (v CHECK (v REGEXP '^a+!?$'))")
        added, rejected = await db.run(f"INSERT INTO t VALUES ('{'a' * 99}!'), (NULL)", "INSERT INTO t VALUES ('b')")
        assert added == [] and "CHECK" in str(rejected)
        assert await db.ask("SELECT v REGEXP '^(a+)+$' FROM t") == [(0,), (None,)]
        with pytest.raises(Refused, match="unbalanced"):
            await db.ask("SELECT v REGEXP '(' FROM t")
        assert await copied(db) and db.rows()


@pytest.mark.usefixtures("sql_statements")
async def test_an_interruption_stops_the_remaining_matches_of_a_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with opened(tmp_path / "data.db", write_timeout=3) as db:
        searched = []

        def search_until_interrupted(_: Pattern, text: str) -> bool:
            searched.append(text)
            while not all(watch.reason for watch in list(db.store._node.opened.queries._watchdog._watches)):
                time.sleep(0.01)
            return True

        monkeypatch.setattr(Pattern, "search", search_until_interrupted)
        sql = "SELECT 'a' REGEXP 'x', 'b' REGEXP 'x'"
        with pytest.raises(Refused, match="deadline"):
            await db.methods.query(write_query(sql, (), 0.1))
        assert "write_timeout" in str((await db.run(sql))[0])
        assert "b" not in searched
