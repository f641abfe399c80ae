"""A class that catches the library's errors and returns their messages, as an application's command may.

It uses only names that release 5ebaf16 has. Run this file with that release to record `data/caught_errors.json`.
"""

import json
from collections import namedtuple

from raftify_ffi import Replicated, command, kit

Times = namedtuple("Times", "minutes hours days months weekdays either")


class Tally(Replicated):
    count: int

    def __init__(self):
        self.count = 0


class Catcher(Replicated):
    leases: kit.Leases
    queues: kit.Queues
    dicts: kit.Dicts
    limits: kit.Limits
    tally: Tally

    def __init__(self):
        self.leases, self.queues, self.dicts, self.limits = kit.Leases(), kit.Queues(), kit.Dicts(), kit.Limits()
        self.tally = Tally()

    @command
    def messages(self) -> list[str]:
        self.leases.claim("first", "ann", 60.0)
        number = self.queues.put("mail", b"", attempts=1)
        self.queues.take("mail", "worker", 60.0)
        self.queues.on_alarm(f"job 4 mail{number}")
        messages = [dead.reason for dead in self.queues.dead_letters("mail")]
        for fail in (
            lambda: self.dicts.write("codes", {"{a}": b""}, {"{a}": 7}, {}),
            lambda: self.dicts.changes_since("codes", -1),
            lambda: self.leases.claim("second", "ann", 60.0),
            lambda: self.limits.take("api", 1.0, 2, 3),
            lambda: self.queues.counts("mial"),
            lambda: self.queues.cron("never", Times((0,), (0,), (31,), (2,), tuple(range(7)), False), "mail", b""),
            lambda: self.raft.random.randbytes(-1),
            lambda: self.raft.random.randrange(5, 5),
            lambda: self.raft.random.choice([]),
            lambda: self.raft.random.sample("ab", 3),
            lambda: setattr(self.tally, "cache", 1),
        ):
            try:
                fail()
            except Exception as error:
                messages.append(f"{type(error).__name__}: {error}")
        return messages


if __name__ == "__main__":
    print(json.dumps(Catcher().messages(), indent=2))
