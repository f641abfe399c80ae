"""Bank accounts on three nodes. Start each with `python accounts.py ID`, where ID is 1, 2 or 3. Then call any node:

    raftify_cli call 127.0.0.1:7001 deposit ann 30
    raftify_cli call 127.0.0.1:7002 withdraw ann 10
    raftify_cli call 127.0.0.1:7003 total

The example clients in Go and Node.js call this class too.
"""

import sys
from typing import Annotated

from msgspec import Meta

from raftify_ffi import Config, Datastore, Refused, Table, command, query, run

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}

type Amount = Annotated[int, Meta(gt=0)]  # enforced for callers in every language


class Accounts(Datastore):
    balances: Table[str, int]

    @command
    def deposit(self, who: str, amount: Amount) -> int:
        self.balances[who] = self.balances.get(who, 0) + amount
        return self.balances[who]

    @command
    def withdraw(self, who: str, amount: Amount) -> int:
        balance = self.balances.get(who, 0)
        if balance < amount:
            raise Refused("not enough money", code="overdrawn", data={"balance": balance})
        self.balances[who] = balance - amount
        return self.balances[who]

    @query
    def total(self) -> int:
        return sum(self.balances.values())


if __name__ == "__main__":
    run(Accounts(), nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/accounts"))
