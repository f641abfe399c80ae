"""The directories, streamed backups and archive that release 0.5.0 wrote open with every value intact.

`ledger` has one letter in each row. Its first history wrote "a" to "s", and its archive lost an object on the way. The
node then returned from a copy that had only "a", and wrote "VWX" in a second history, under an archiver whose clock was
wrong.
"""

import sqlite3
from contextlib import closing, contextmanager

import pytest

from raftify_ffi import kit
from support.compat.archive_answers import PERIOD_COLUMNS, archive, columns, digest
from support.compat.recorded_board import Board, Card, Event
from support.compat.recorded_checks_0_2_0 import connected
from support.compat.released import load, recorded, restore, running_in_thread, unpacked
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli

COMMIT = "8c29328"
LETTERS = "SELECT letter, filler FROM book ORDER BY rowid"
on_recorded_ports = pytest.mark.xdist_group("recorded members")


def board_values(client):
    return [text[:200] + digest(text) for text in client.within(TIMEOUT).call(Board.everything)]


def check_board(log_dir, peers, expected):
    """Compares every value, writes more, and restarts from a new snapshot."""
    with running_in_thread(log_dir, peers, lambda _: Board()), connected(peers[1]) as client:
        assert board_values(client) == expected
        client.within(TIMEOUT).call(Board.note, Event("later", {"z": [1, 1.0, None]}))
        assert client.at("cards", "new").within(TIMEOUT).call(Card.vote, {}) == 11
        assert client.at("cards", "all").within(TIMEOUT).call(Card.vote, []) == 13
        client.snapshot(timeout=TIMEOUT)
        later = board_values(client)

    with running_in_thread(log_dir, peers, lambda _: Board()), connected(peers[1]) as client:
        assert board_values(client) == later != expected


@on_recorded_ports
def test_a_class_with_json_and_defaults_opens_intact(tmp_path):
    with recorded(COMMIT, "board", range(28501, 28502), tmp_path) as (directory, peers):
        check_board(directory / "logs", peers, load(directory / "expected.json"))


def test_a_streamed_backup_of_a_class_restores_intact(tmp_path):
    directory = unpacked(COMMIT, "board", tmp_path)
    peers = restore(directory / "board.snapshot", directory / "restored", [1])
    check_board(directory / "restored", peers, load(directory / "expected.json"))


def rows_for(letters):
    return [(letter, letter * 3000) for letter in letters]


@contextmanager
def ledger(log_dir, peers):
    path = log_dir / "sql-1" / "data.db"
    with running_in_thread(log_dir, peers, lambda _: kit.SqliteStore(path)), connected(peers[1]) as client:
        yield kit.SqliteStore.on(client)


def append_letter(db, letter):
    """Returns all rows."""
    db.execute("INSERT INTO book VALUES (?, ?)", *rows_for(letter), timeout=TIMEOUT)
    return db.query(LETTERS, timeout=TIMEOUT)


def export(directory, name, *target):
    """Returns the exported rows, and whether the command warned about a clock."""
    done = raftify_cli(directory, "archive", "export", "archive", name, *target)
    assert done.returncode == 0, done.stderr
    with closing(sqlite3.connect(directory / name)) as db:
        return db.execute(LETTERS).fetchall(), "clock" in done.stdout + done.stderr


def test_an_archive_lists_and_exports_both_histories(tmp_path):
    directory = unpacked(COMMIT, "ledger", tmp_path)
    idle, skewed, periods = load(directory / "expected.json")
    assert columns(archive(directory, "list"), PERIOD_COLUMNS) == periods
    assert archive(directory, "verify")["whole"]
    assert export(directory, "idle.db", *idle["time"]) == (rows_for("abcdefghijklmnopqrs"), False)
    assert export(directory, "skewed.db", *skewed["time"]) == (rows_for("aVW"), True)


@on_recorded_ports
def test_an_sql_node_opens_intact_and_continues_the_second_history(tmp_path):
    with recorded(COMMIT, "ledger", range(28503, 28504), tmp_path) as (directory, peers):
        histories = {period["history"] for period in archive(directory, "list")}
        with ledger(directory / "logs", peers) as db:
            assert append_letter(db, "Y") == rows_for("aVWXY")
            done = raftify_cli(directory, "archive", "run", peers[1], "archive", "--once")
            assert done.returncode == 0, done.stderr

    rows, _ = export(directory, "latest.db")
    assert rows == rows_for("aVWXY")
    assert {period["history"] for period in archive(directory, "list")} == histories


def test_a_streamed_sql_backup_restores_intact(tmp_path):
    directory = unpacked(COMMIT, "ledger", tmp_path)
    peers = restore(directory / "ledger.snapshot", directory / "restored", [1])
    with ledger(directory / "restored", peers) as db:
        assert append_letter(db, "Z") == rows_for("aVWXZ")
