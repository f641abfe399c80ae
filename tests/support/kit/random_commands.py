"""Random commands of all the kit's parts, for a `Replica`."""

import random
from contextlib import suppress
from typing import Any

from raftify_ffi import Refused
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._node.classes.alarm_clock import internal_call
from raftify_ffi.kit._queues.messages import New, Taker
from raftify_ffi.kit._queues.schedule import Times
from raftify_ffi.kit._queues.zones import Zone
from support.replicated.replica import Replica

#: Tables shorten the names under the last one.
PREFIXES = ("a", "ab", "p" * 50)
HOURLY = Times((0,), tuple(range(24)), tuple(range(1, 32)), tuple(range(1, 13)), tuple(range(7)), False)


class OrdinaryUse:
    """The replica's clock advances by a second with each command."""

    def __init__(self, replica: Replica, rng: random.Random) -> None:
        self.replica, self.rng = replica, rng

    def call(self, part: str, name: str, *arguments: Any) -> Any:
        """Returns None if the command is refused, or if the library format lacks it."""
        machine = self.replica.machine
        if part not in machine.interface.parts:
            return None
        method = getattr(type(getattr(machine.state, part)), name)
        with suppress(Refused):
            return signature_of(method).result(self.replica.apply(internal_call(machine, (part,), method, *arguments)))

    def name(self) -> str:
        return self.rng.choice([*(f"{prefix}:" for prefix in PREFIXES), "", "a", "other:a:"]) + self.rng.choice("xé")

    def step(self) -> None:
        rng, call, name, index = self.rng, self.call, self.name(), self.replica.machine.index
        key, seconds, data = (
            rng.choice(["k", "\0", "é"]),
            rng.choice([1.0, 20.0, 1e4]),
            rng.randbytes(rng.choice([1, 300, 2000])),
        )
        match rng.randrange(21):
            case 0 | 1:
                call("dicts", "write", name, {key: data, "other": b"\1"}, {}, rng.choice([{}, {key: seconds}]))
            case 2:
                call("dicts", "write", name, dict.fromkeys([key, "other"]), {}, {})
            case 3:
                call("dicts", "touch_key", name, key, rng.choice([None, seconds]))
            case 4:
                call("dicts", "limit_cache", name, rng.choice([None, 500, 5000]))
            case 5:
                call("sets", rng.choice(["add", "discard"]), name, [key.encode(), b"other"])
            case 6:
                call("counters", "set", name, rng.choice([0, 1, 1 << 40]))
            case 7:
                call("leases", "claim", f"lock/{name}", f"{name}{key}", seconds, 1, 1, data.hex(), rng.random() < 0.8)
            case 8:
                call("leases", rng.choice(["renew", "release"]), [f"{name}{key}"])
            case 9:
                call("limits", "take", name, rng.choice([0.01, 10.0]), rng.choice([2, 9]), 2)
            case 10:
                call("limits", "reserve_permits", name, 0.01, 1, [(1, None)] * 2)
            case 11:
                call("queues", "put", name, data, 0, rng.choice([0.0, seconds]), 1)
            case 12:
                call("queues", "put_jobs", name, [(New(data), seconds, key)])
            case 13:
                if (job := call("queues", "take", name, f"worker {index}", seconds, seconds)) and rng.random() < 0.7:
                    call(
                        "queues",
                        *rng.choice(
                            [("done", name, job.number, job.token), ("fail", name, job.number, job.token, key)]
                        ),
                    )
            case 14:
                call("queues", "take_from_queues", [name, self.name()], Taker(key, seconds, seconds))
            case 15:
                call("queues", "at", key, index + seconds, name, data)
            case 16:
                call("queues", "schedule_timer", key, rng.choice([seconds, HOURLY]), name, data, 0, 5, Zone(key, 0, ()))
            case 17:
                call(
                    *rng.choice(
                        [("queues", "delete", name), ("queues", "cancel_timer", key), ("limits", "reset_limit", name)]
                    )
                )
            case 18:
                call("_channels", *rng.choice([("publish_messages", [(name, data)]), ("delete_messages", name)]))
            case 19 if index % 8 == 0:
                call("dicts", "forget_changes")
                call("_channels", "forget_messages")
            case _:
                part = rng.choice(["dicts", "leases", "queues"])
                call(part, "pass_time", 1, float(index), index)
