"""Helpers that the `test_sqlite_replay.py` files share."""

NEVER_S = 3600.0
SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, v);
CREATE TABLE child (parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE commits (names);
INSERT INTO commits VALUES ('');
INSERT INTO t VALUES (1, 0);
"""
