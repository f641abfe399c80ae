"""The comparison of recorded interfaces tells a breaking change from an addition."""

import pytest

from raftify_ffi._capacity.plan import MIB, DiskPlan, MemoryPlan
from support.compat.interface import changes


@pytest.mark.parametrize(
    ("before", "now", "said"),
    [
        ("(a, b=1)", "(a, b=1, c=2, *, d=3)", []),
        ("(a, b=1)", "(a=0, *, b=1)", ["argument 2 (b) has to be given by name"]),
        ("(a, b=1)", "(a, b=2)", ["b is 2 where it is left out"]),
        ("(a, b=1)", "(a, b)", ["wants an argument b"]),
        ("(a, b)", "(b, a)", ["argument 1 was a, and is b", "argument 2 was b, and is a"]),
        ("(a)", "(a, *, b)", ["wants an argument b"]),
        ("(a, *, b=1)", "(a)", ["there is no argument b"]),
        ("(a, /)", "(b, /, c=1)", []),
        ("(*a)", "(b=1, *a)", ["takes no more arguments by their places"]),
        ("(**a)", "(b=1)", ["takes no more arguments by name"]),
        ("await (a)", "(a)", ["cannot be awaited any more"]),
        ("(a)", "attribute", ["cannot be called any more"]),
        ("attribute", "= 3", []),
        ("attribute", "()", ["is something else"]),
        ("= 3", "= 4", ["is something else"]),
        ("= name, queue", "= name, queue, next", ["is something else"]),
        ("= name, queue", "= queue, name", ["is something else"]),
        ("instance of dict", "attribute", ["is something else"]),
        ("attribute", "instance of dict", []),
        ("class (A, B)", "class (B, A, C)", []),
        ("class (A, B)", "class (B)", ["is no A any more"]),
        ("class (A) abstract a", "class (A) abstract a, b", ["wants a method b of classes that derive from it"]),
        ("option json, table", "option json, table, yaml", []),
        ("option json, table", "option json", ["no longer: table"]),
        ("option text", "option text, required", ["is new: required"]),
        ("option seconds, else 5.0", "option seconds, else 9.0", ["no longer: else 5.0", "is new: else 9.0"]),
        ("struct: size int", "struct: size int, more int", []),
        ("struct of 4 bytes: a int", "struct of 8 bytes: a int, b int", ["lies in memory in another way"]),
        ("function int(*)()", "function int(*)(int)", ["is something else"]),
    ],
)
def test_what_a_program_would_trip_over_is_told_from_what_was_added(before: str, now: str, said: list[str]) -> None:
    assert list(changes.differences(before, now)) == said


#: The results of `limits_of` in MiB, for a node with that much memory and disk. They may rise, but a program may depend on each.
LIMITS = {
    256: (32, 6, 64, 64, 128, 32, 76, 51, 16),
    512: (117, 16, 175, 175, 256, 64, 256, 102, 32),
    1024: (288, 16, 432, 432, 512, 128, 512, 204, 64),
    4096: (1312, 16, 1968, 1968, 2048, 256, 2048, 819, 256),
}


def limits_of(size: int) -> dict[str, int]:
    memory, disk = MemoryPlan(size), DiskPlan(size)
    return {
        "quota": memory.state_quota,
        "proposal": memory.max_proposal_size,
        "read": memory.largest_read,
        "command at the quota": memory.largest_command(memory.state_quota, memory.state_quota),
        "command without a quota": memory.largest_command(None, 0),
        "replies": memory.buffer_limits(0)["max_reply_bytes"],
        "SQL pool": MemoryPlan(size, holds_sql=True).sql_pool,
        "SQL quota": disk.state_quota,
        "WAL": disk.max_wal_bytes,
    }


@pytest.mark.parametrize("size_mib", LIMITS)
def test_no_limit_of_the_plan_has_fallen(size_mib: int) -> None:
    limits = zip(limits_of(size_mib * MIB).items(), LIMITS[size_mib], strict=True)
    assert {name: now / MIB for (name, now), recorded in limits if now < recorded * MIB} == {}
