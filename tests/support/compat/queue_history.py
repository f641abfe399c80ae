"""Runs random queue and timer commands in library format 1, and hashes every result and every state.

It uses only names that release 5ebaf16 has. Run this file with that release to get the digests in
`kit/test_kit_queue_formats.py`.
"""

import hashlib
import random
import sys
from collections import namedtuple

from raftify_ffi import Refused, kit

Times = namedtuple("Times", "minutes hours days months weekdays either")
EVERY_MINUTE = Times(*(tuple(range(*ends)) for ends in ((60,), (24,), (1, 32), (1, 13), (7,))), False)
FIELDS = ["timers", "dates", "priorities", "last", "last_place"]
ROWS = ["jobs", "waiting", "dead", "idle", "busy"]


def digest_of(seed: int) -> str:
    draw, queues, digest = random.Random(seed), kit.Queues(), hashlib.sha256()
    moment, leases = queues.raft, [(0, 0)]
    moment.now = 4e9  # later than the local clock, so only this function advances it
    if hasattr(moment, "_format"):
        moment._format = 1

    def pick(*choices):
        return choices[int(draw.random() * len(choices))]

    def take():
        if taken := queues.take(queue, worker, 6.0, pick(0.0, 8.0)):
            leases.append((taken.number, taken.token))
        return taken

    def pass_time():
        moment.now += (seconds := pick(0.0, 1.0, 7.0))
        return queues.pass_time(0, queues.alarms.told + seconds, moment.index)

    steps = [
        *[lambda: queues.put(queue, pick(b"", b"x"), pick(-1, 0, 0, 2), pick(0.0, 0.0, 3.0), pick(1, 2))] * 4,
        *[take, pass_time] * 3,
        lambda: queues.leave(queue, worker),
        lambda: queues.renew(queue, *pick(*leases[-3:]), 4.0),
        lambda: queues.done(queue, *pick(*leases[-3:])),
        lambda: queues.fail(queue, *pick(*leases[-3:]), "no", pick(0.0, 2.0)),
        lambda: queues.revive(queue, pick(*leases)[0]),
        lambda: queues.remove(queue, queues.last - pick(0, 1, 5)),
        lambda: queues.delete(pick(queue, "none")) if draw.random() < 0.2 else queues.names(),
        lambda: queues.every(worker, pick(2.0, 9.0), pick(queue, "timed"), b"x"),
        lambda: queues.at(worker, moment.now + pick(-5, 5), queue, b"x"),
        lambda: queues.cron(worker, EVERY_MINUTE, queue, b"y"),
        lambda: queues.cancel_timer(worker),
        lambda: (queues.counts(pick(queue, "timed")), queues.dead_letters(queue, 3)),
    ]
    for _ in range(600):
        queue, worker = pick("a", "a", "b"), pick("ann", "bob", "eve")
        try:
            result = pick(*steps)()
        except Refused as error:
            result = error.text
        state = [getattr(queues, name) for name in FIELDS]
        state += [(getattr(queues, name).items, getattr(queues, name).ends) for name in ROWS]
        digest.update(repr((result, state, queues.alarms.fresh, queues.alarms.times, queues.alarms.next())).encode())
    return digest.hexdigest()[:16]


if __name__ == "__main__":
    print([digest_of(seed) for seed in range(int(sys.argv[1]))])
