"""Runs seeded commands on the parts of the kit that use tables, and hashes their results and snapshots.

The order of every dict counts. To record a release, run `python -m support.compat.table_history` in `tests/`,
with that release and its version of `Replica`.
"""

import asyncio
import hashlib
import random
from typing import Any

from msgspec import msgpack

from raftify_ffi import Replicated, command, query
from raftify_ffi.kit import Counters, Dicts, Limits, Sets
from support.replicated.replica import Replica

NAMES = ("", "a", "a\0", "ab", "é", "n" * 40, "n" * 40 + "2")


class Tenant(Replicated):
    counters: Counters
    sets: Sets
    limits: Limits

    def __init__(self) -> None:
        self.counters, self.sets, self.limits = Counters(), Sets(), Limits()


class Tenants(Replicated):
    tenants: dict[int, Tenant]
    dicts: Dicts

    def __init__(self) -> None:
        self.tenants, self.dicts = {}, Dicts()

    @command
    def change(self, seed: int) -> list[int]:
        draw = random.Random(seed)
        tenant, name = self.tenants.setdefault(draw.randrange(3), Tenant()), draw.choice(NAMES)
        keys = [f"{draw.choice(NAMES)}{draw.randrange(3)}" for _ in range(draw.choice([1, 6]))]
        values = {key: draw.choice([None, None, b"\0", bytes(300)]) for key in keys}
        return [
            tenant.counters.set(keys[0], draw.choice([0, 1, -5, 2**63])),
            tenant.counters.add(keys[-1], draw.choice([-1, 2**63])),
            draw.choice([tenant.sets.add, tenant.sets.discard])(name, [key.encode() for key in keys]),
            int(tenant.limits.take(name, 1e-12, 2) > 0),
            self.dicts.write(name, values, {}, {}),
        ]

    @command
    def throttle(self, seed: int) -> str:
        draw, limits = random.Random(seed), self.tenants.setdefault(0, Tenant()).limits
        name, rate, burst = (
            f"{draw.choice(NAMES)}{draw.randrange(4)}",
            draw.choice([0.01, 0.1, 5.0]),
            draw.choice([2, 9]),
        )
        if self.raft._format == 1 or draw.random() < 0.4:
            return repr(limits.take(name, rate, burst, 2))
        if draw.random() < 0.1:
            return repr(limits.reset_limit(name))
        *_, last = found = limits.reserve_permits(name, rate, burst, [(2, None), (1, 0.0), (2, None), (1, None)])
        limits.cancel_permits(name, last.queue, [(last.ticket, 1)] * draw.randrange(2))
        return repr((found, limits.limit_schedule(name), limits.most))

    @query
    def listings(self) -> str:
        found: list[Any] = [self.dicts.names(), [self.dicts.contents(name) for name in NAMES]]
        for one in self.tenants.values():
            found += [list(one.counters.numbers), one.counters.counter_page("a", "a0", 4), one.sets.set_page("", "", 4)]
            found += [(one.sets.contents(name), one.sets.member_page(name, b"a")) for name in NAMES]
            found += [limit.name for limit in one.limits.limit_page("a", None, 9)]
        return repr(found)


def _join(value: Any, more: Any) -> Any:
    if not isinstance(value, dict):
        return value + more if isinstance(value, list) else more
    for key, item in more.items():
        value[key] = _join(value[key], item) if key in value else item
    return value


def contents_of(snapshot: bytes) -> list[Any]:
    """Returns the types and values of a snapshot's fields, however they are split into rows."""
    rows, at = [], 0
    while row := msgpack.decode(snapshot[at + 5 : (at := at + 5 + int.from_bytes(snapshot[at + 1 : at + 5], "big"))]):
        rows.append(row)
    fields: dict[str, Any] = {}
    for name, piece in rows[1:]:
        _join(fields, {name: piece})
    return [rows[0][2]["fields"], sorted(fields.items())]


async def digest_of(format: int, *, has_snapshots: bool = True) -> str:
    replica, digest = Replica(Tenants, format=format), hashlib.sha256()
    for step in range(200):
        if step % 40 == 0:
            contents = contents_of(await replica.snapshot()) if has_snapshots else None
            digest.update(repr((replica.state.listings(), contents)).encode())
            await replica.restart()
            digest.update(replica.state.listings().encode())
        digest.update(repr(replica.call(Tenants.change, step)).encode())
    return digest.hexdigest()[:16]


async def digest_of_limits() -> str:
    """Covers the upgrade from format 1, which orders the rates differently from the limits, and pruning."""
    replica, digest = Replica(Tenants, format=1), hashlib.sha256()
    for step in range(300):
        replica.format = 1 if step < 30 else 2
        digest.update(replica.call(Tenants.throttle, step).encode())
        if step % 60 == 59:
            digest.update(repr(contents_of(await replica.snapshot())).encode())
            await replica.restart()
            replica.state.tenants[0].limits.most = len(replica.state.tenants[0].limits.free)
    return digest.hexdigest()[:16]


if __name__ == "__main__":
    print([asyncio.run(digest_of(format)) for format in (1, 2)], asyncio.run(digest_of_limits()))
