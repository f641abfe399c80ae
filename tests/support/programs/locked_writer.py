"""Writes into a ledger while it has a lock, with the token of the lock: `locked_writer.py ADDRESSES TTL`.

Its state machine refuses the token of somebody who has lost the lock.
"""

import asyncio
import sys

from raftify_ffi import RaftServiceClient, Refused, Replicated, command, kit
from raftify_ffi.kit import LeaseLost, Leases


class Ledger(Replicated):
    locks: Leases
    rows: list[int]

    def __init__(self) -> None:
        self.locks, self.rows = Leases(), []

    @command
    def write(self, token: int) -> None:
        if not self.locks.has("lock/ledger", token):
            raise Refused("you have lost the lock", code="late")
        self.rows.append(token)


async def main() -> None:
    async with RaftServiceClient.connect(*sys.argv[1].split(",")) as client:
        try:
            async with kit.on(client, leases="locks").lock("ledger", ttl=float(sys.argv[2])) as token:
                print(f"locked {token}", flush=True)
                while True:
                    await client.call(Ledger.write, token)
                    await asyncio.sleep(0.01)
        except (LeaseLost, Refused) as error:
            print(f"lost: {type(error).__name__}: {error}", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
