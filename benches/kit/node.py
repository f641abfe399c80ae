"""A node of a cluster that one workload has for itself. Its state is an SQLite database, or a plain store of
bytes."""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from store import Store

from raftify_ffi import Config, run
from raftify_ffi.kit import SqliteStore

parser = argparse.ArgumentParser()
parser.add_argument("state", choices=["sql", "store"])
parser.add_argument("--id", type=int, required=True)
parser.add_argument("--peers", required=True, help="1=host:port,2=host:port,…")
parser.add_argument("--dir", required=True)
args = parser.parse_args()
nodes = {int(node): addr for node, _, addr in (peer.partition("=") for peer in args.peers.split(","))}
store = SqliteStore(f"{args.dir}/rows.sqlite") if args.state == "sql" else Store()
run(store, nodes=nodes, node_id=args.id, config=Config(log_dir=args.dir))
