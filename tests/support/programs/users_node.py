"""A node of a datastore that has three releases. The second adds a field, and the third also renames one.

users_node.py ID PEERS SETTINGS RELEASE
"""

import json
import sys
from dataclasses import dataclass
from typing import Annotated, Any

import raftify_ffi
from raftify_ffi import Config, Datastore, Table, command, query, run


def release(number: int) -> tuple[Any, Any]:
    """Returns the datastore and its record. Only the third release needs `StoredAs`."""
    if number == 1:

        @dataclass
        class User:
            email: str

    elif number == 2:

        @dataclass
        class User:
            email: str
            is_banned: bool = False

    else:

        @dataclass
        class User:
            address: Annotated[str, raftify_ffi.StoredAs("email")]
            is_banned: bool = False

    class Users(Datastore):
        users: Table[str, User]

        @command
        def save(self, name: str, user: User) -> User:
            self.users.get(name)
            self.users[name] = user
            return user

        @command
        def touch(self, name: str) -> User:
            return self.users[name]

        @query
        def get(self, name: str) -> User:
            return self.users[name]

    return Users, User


if __name__ == "__main__":
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    run(release(int(sys.argv[4]))[0](), nodes=peers, node_id=int(sys.argv[1]), config=config)
