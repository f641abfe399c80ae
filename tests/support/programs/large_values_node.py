"""A node whose methods make values of any size. Its last argument is the name of its class."""

import asyncio
import json
import sys

from raftify_ffi import Config, Datastore, Raft, Refused, Replicated, Table, command, query

MIB = 1 << 20


class Files(Replicated):
    parts: Table[int, list[bytes]]

    def __init__(self) -> None:
        self.parts = Table()

    @command
    def download(self, mebibytes: int) -> bytes:
        return b"x" * (mebibytes * MIB)

    @query
    def read(self, mebibytes: int) -> bytes:
        return b"x" * (mebibytes * MIB)

    @command
    def download_parts(self, mebibytes: int) -> list[bytes]:
        return [b"x" * MIB] * mebibytes

    @query
    def read_parts(self, mebibytes: int) -> list[bytes]:
        return [b"x" * MIB] * mebibytes

    @command
    def store(self, mebibytes: int) -> None:
        self.parts[0] = [b"x" * MIB] * mebibytes

    @command
    def refuse(self, mebibytes: int) -> None:
        raise Refused("it is too late", data=["x" * MIB] * mebibytes)


class StoredFiles(Files, Datastore):
    pass


async def main() -> None:
    node_id = int(sys.argv[1])
    peers = {int(key): addr for key, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    async with Raft.build(node_id, peers[node_id], globals()[sys.argv[4]](), config, peers=peers) as raft:
        await raft.wait()


if __name__ == "__main__":
    asyncio.run(main())
