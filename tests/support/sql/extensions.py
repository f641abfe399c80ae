"""Helpers that the `test_sqlite_extensions.py` files share."""

import random

import pytest

CREATE = "CREATE VIRTUAL TABLE items USING vec0(embedding float[4], kind text, +note text, chunk_size=8)"
SEARCH = "SELECT rowid, note, round(distance, 4) FROM items WHERE embedding MATCH '[1,2,3,4]' AND k = 20 AND kind = 'a'"


def insert(first: int, count: int) -> str:
    chance = random.Random(first)
    rows = [
        f"({id}, '{[chance.randrange(9999) / 1000 for _ in range(4)]}', '{'ab'[id % 2]}', 'note {id}')"
        for id in range(first, first + count)
    ]
    return f"INSERT INTO items (rowid, embedding, kind, note) VALUES {', '.join(rows)}"


#: The second insert follows the deletion of whole chunks, which leaves gaps in the row ids of the shadow tables.
WRITES = [
    *(CREATE, insert(1, 60), "DELETE FROM items WHERE rowid < 30", insert(100, 20)),
    "UPDATE items SET embedding = '[1,2,3,5]' WHERE rowid = 40",
]


@pytest.fixture
def vec() -> str:
    """The path of sqlite-vec, without its suffix."""
    return str(pytest.importorskip("sqlite_vec").loadable_path())
