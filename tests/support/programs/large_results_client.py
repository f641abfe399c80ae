"""Prints how many rows of a megabyte each kind of read returns, or its error. It runs on any release since 0.2.0."""

import json
import sqlite3
import sys

from raftify_ffi import dbapi

SQL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT zeroblob(1000000) FROM n"
db, outcomes = dbapi.connect(sys.argv[1], isolation_level=None), []
for begin, limit in (("", 63), ("BEGIN", 63), ("BEGIN IMMEDIATE", 16)):
    db.execute(begin)
    for count in (limit, limit + 7):
        try:
            outcomes.append(sum(1 for _ in db.execute(SQL, [count])))
        except sqlite3.DataError as error:
            outcomes.append(str(error).partition(";")[0])
    db.rollback()
db.close()
print(json.dumps(outcomes))
