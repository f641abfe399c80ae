"""Reads the archives that releases wrote, in the form of their recorded answers."""

import hashlib

from support.running.cli_runner import answer, raftify_cli

PERIOD_COLUMNS = "history reason from until first_index last_index bases is_broken"


def archive(directory, verb, *options):
    done = raftify_cli(directory, "archive", verb, "archive", *options, "-o", "json")
    done.stderr = done.stderr if done.returncode else ""  # warnings about the gap are expected
    return answer(done)


def columns(rows, names):
    """Returns only the keys that the release had."""
    return [[row.get(name) for name in names.split()] for row in rows]


def digest(rows):
    return hashlib.sha256(repr(rows).encode()).hexdigest()[:16]
