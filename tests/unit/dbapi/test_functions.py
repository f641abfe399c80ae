"""A connection's own functions and collations are never silently replaced by SQLite's."""

import math
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, dbapi
from raftify_ffi.kit import SqliteStore
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


def compare(left: str, right: str) -> int:
    return (left.lower() > right.lower()) - (left.lower() < right.lower())


class Count:
    def step(self, _: object) -> None:
        pass

    def finalize(self) -> int:
        return 7


@contextmanager
def connected(directory: Path, **settings: Any) -> Iterator[dbapi.Connection]:
    (addr,) = free_addrs(1)
    with (
        Raft.build_blocking(1, addr, SqliteStore(directory / "data.db", **settings), config=quick_config(directory)),
        closing(dbapi.connect(f"raftify://{addr}", TIMEOUT)) as db,
    ):
        yield db


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dbapi.Connection]:
    with connected(tmp_path_factory.mktemp("node")) as db:
        yield db


class Percentile:
    def __init__(self):
        self.values = []

    def step(self, value, percentage):
        self.percentage = percentage
        if value is not None:
            self.values.append(value)

    def finalize(self):
        values = sorted(self.values)
        position = self.fraction() * (len(values) - 1)
        below, above = values[math.floor(position)], values[math.ceil(position)]
        return below + (above - below) * (position % 1)

    def fraction(self):
        return self.percentage / 100


class NearestRank(Percentile):
    def finalize(self):
        return sorted(self.values)[round(self.fraction() * (len(self.values) - 1))]


class FractionOrPercentage(Percentile):
    def fraction(self):
        return self.percentage if self.percentage <= 1 else super().fraction()


class Rounded(Percentile):
    def finalize(self):
        return round(super().finalize(), 4)


class ZeroWithoutValues(Percentile):
    def finalize(self):
        return super().finalize() if self.values else 0


class NullWithoutValues(Percentile):
    def finalize(self):
        return super().finalize() if self.values else None


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("create_function", ("lower", 1, str.lower)),
        ("create_function", ("UPPER", -1, str.upper)),
        ("create_function", ("like", 2, lambda *_: True)),
        ("create_function", ("coalesce", 3, max)),
        ("create_function", ("log", 1, math.log)),
        ("create_function", ("count", 1, len)),
        ("create_function", ("regexp", 2, re.match)),
        ("create_function", ("REGEXP", 2, lambda pattern, value: re.search(pattern, value, re.IGNORECASE))),
        ("create_function", ("regexp", 2, lambda value, pattern: re.search(pattern, value))),
        ("create_aggregate", ("Sum", 1, Count)),
        ("create_aggregate", ("percentile", 2, Count)),
        ("create_aggregate", ("percentile", 2, NearestRank)),
        ("create_aggregate", ("percentile", 2, FractionOrPercentage)),
        ("create_aggregate", ("percentile", 2, Rounded)),
        ("create_aggregate", ("percentile", 2, ZeroWithoutValues)),
        ("create_window_function", ("rank", 0, Count)),
        ("create_collation", ("NoCase", compare)),
        ("create_collation", ("BINARY", compare)),
    ],
)
def test_replacing_a_built_in_is_rejected(db: dbapi.Connection, method: str, arguments: tuple[Any, ...]) -> None:
    with pytest.raises(sqlite3.NotSupportedError, match=f"'{arguments[0].lower()}'.*--on-connect"):
        getattr(db, method)(*arguments)


@pytest.mark.parametrize("aggregate_class", [Percentile, NullWithoutValues])
def test_a_percentile_like_the_built_in_one_is_accepted(db: dbapi.Connection, aggregate_class: type) -> None:
    sql = "SELECT percentile(column1, 75) FROM (VALUES (10), (NULL), (30), (20), (70))"
    with closing(sqlite3.connect(":memory:")) as plain:
        for connection in (db, plain):
            connection.create_aggregate("percentile", 2, aggregate_class)
            assert connection.execute(sql).fetchall() == [(40,)]


@pytest.mark.parametrize(
    ("name", "function", "arguments"),
    [
        *((name, getattr(math, name), (-0.5,)) for name in ("ceil", "trunc", "sinh", "cosh", "tanh", "asinh", "atanh")),
        ("acosh", math.acosh, (1.5,)),
        ("ceiling", math.ceil, (1.5,)),
        ("mod", math.fmod, (-7.5, 2)),
    ],
)
def test_a_function_of_math_like_the_built_in_one_is_accepted(db: dbapi.Connection, name, function, arguments) -> None:
    db.create_function(name, len(arguments), function)
    (result,) = db.execute(f"SELECT {name}({', '.join(map(str, arguments))})").fetchone()
    assert result == pytest.approx(function(*arguments))


def test_the_arguments_can_be_named(db: dbapi.Connection) -> None:
    with pytest.raises(sqlite3.NotSupportedError, match="'lower'"):
        db.create_function(func=str.lower, narg=1, name="lower", deterministic=True)
    with pytest.raises(TypeError, match="'func' is missing"):
        db.create_function("lower", 1)


def test_a_definition_that_changes_no_result_is_accepted(db: dbapi.Connection) -> None:
    db.create_function("sqrt", 1, math.sqrt)
    db.create_function("lower", 2, max)
    db.create_function("nocase", 1, str.lower)
    db.create_collation("lower", compare)
    db.create_collation("rtrim", None)
    assert db.execute("SELECT sqrt(4), lower('A')").fetchall() == [(2, "a")]


def test_a_built_in_that_the_nodes_replace_can_be_registered(tmp_path: Path) -> None:
    def define(db: Any) -> None:
        db.create_function("LOWER", 1, str.lower)
        db.create_function("regexp", 2, lambda pattern, value: bool(re.match(pattern, value)))
        db.create_aggregate("sum", 1, Count)
        db.create_collation("nocase", compare)

    with connected(tmp_path, on_connect=define) as db:
        define(db)
        sql = "SELECT lower('É'), 'abc' REGEXP 'b', sum(1), 'É' = 'é' COLLATE NOCASE"
        assert db.execute(sql).fetchall() == [("é", 0, 7, 1)]


def test_an_extension_does_not_hide_an_ignored_definition(tmp_path: Path) -> None:
    with connected(tmp_path, extensions=[pytest.importorskip("sqlite_vec").loadable_path()]) as db:
        db.create_function("vec_length", 1, len)
        with pytest.raises(sqlite3.NotSupportedError, match="'nocase'"):
            db.create_collation("nocase", compare)
        with pytest.raises(sqlite3.NotSupportedError, match="'regexp'"):
            db.create_function("regexp", 2, re.match)
