"""Helpers that the `test_queries.py` files share."""

import sys

from raftify_ffi import (
    Refused,
    Replicated,
    command,
    query,
)
from support.state_machines.stores import KeyValue


class Purse(Replicated):
    coins: list[int]

    def __init__(self) -> None:
        self.coins = []

    @command
    def put(self, coin: int, times: int = 1) -> int:
        self.coins += [coin] * times
        return len(self.coins)

    @query
    def total(self, least: int = 0) -> int:
        return sum(coin for coin in self.coins if coin >= least)

    @query
    def all(self) -> list[int]:
        return self.coins

    @query
    def broken(self, how: str) -> int:
        if how == "refuse":
            raise Refused("not now", code="busy", data={"till": 5})
        if how == "exit":
            sys.exit(3)
        if how == "type":
            return "no number"  # type: ignore[return-value]
        raise OSError(28, "No space left on device")

    @query
    def bytes(self, size: int) -> bytes:
        return bytes(size)


class Answering(KeyValue):
    """A store of bytes that answers queries."""

    def query(self, data: bytes) -> bytes:
        return repr(self.data.get(data.decode())).encode()
