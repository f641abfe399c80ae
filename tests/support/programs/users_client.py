"""Calls `users_node.py`. With the first release, it changes ann's address. With the second, it prints whether each call shows her ban.

users_client.py ADDR EMAIL
"""

import json
import sys

from users_node import release

from raftify_ffi import connect_blocking

addr, email = sys.argv[1:]
(First, User), (Second, _) = release(1), release(2)

with connect_blocking(f"raftify://{addr}?timeout=60") as client:
    assert client.call(First.save, "ann", User(email)) == client.call(First.get, "ann") == User(email)
    results = {
        "command": client.call(Second.touch, "ann"),
        "query": client.call(Second.get, "ann"),
        "watch": next(client.watch(Second.get, "ann")),
    }
assert {user.email for user in results.values()} == {email}
print(json.dumps({name: user.is_banned for name, user in results.items()}))
