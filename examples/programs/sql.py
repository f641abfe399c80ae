"""An SQLite database on three nodes. Start each with `python sql.py ID`, where ID is 1, 2 or 3. Then query any node:

    raftify_cli sql 127.0.0.1:7001 "CREATE TABLE stock (item TEXT PRIMARY KEY, number INTEGER)"
    raftify_cli sql 127.0.0.1:7002 "INSERT INTO stock VALUES (?, ?)" chair 4
    raftify_cli sql 127.0.0.1:7003 "SELECT * FROM stock"

Each node stores its replica in its own file, `1.sqlite` to `3.sqlite`.
"""

import sys

from raftify_ffi import Config, run
from raftify_ffi.kit import SqliteStore

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}

if __name__ == "__main__":
    store = SqliteStore(f"{sys.argv[1]}.sqlite")
    run(store, nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/sql"))
