"""Checks the kit data that release 0.3.0 recorded. The data of later releases includes it."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import QuotaExceeded, kit
from support.compat import directories
from support.compat import recorded_checks_0_2_0 as previous
from support.compat.recorded_checks_0_2_0 import LONG_S, QUOTA_BYTES, assert_three_equal_states, connected, fields
from support.compat.released import load, members, running_in_thread, typed, unpacked
from support.polling import TIMEOUT

#: The ports of each cluster's nodes, which are stored in its data.
PORTS = {
    "service": range(28441, 28444),
    "objects": range(28445, 28448),
    "sql": range(28449, 28452),
    "switched": previous.PORTS["sql"],
    "adapters": range(28453, 28454),
    "orm": range(28458, 28459),
}
PEERS = {name: members(ports) for name, ports in PORTS.items()}


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder with all clusters. They are unpacked together, because the archive has no index."""
    directory = unpacked("57dec56", "", tmp_path_factory.mktemp("released"))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def ports() -> Iterator[None]:
    with directories.addresses(ports=[port for cluster in PORTS.values() for port in cluster]):
        yield


def new_contents(shared: kit.BlockingShared, stage: str) -> list[Any]:
    long_names = [f"{stage} has a name of more than forty bytes, which is stored as a hash: {end}" for end in "ab"]
    names = [f"new-{stage}-{end}" for end in ("cache", "late cache", "no cache", "empty cache", "windows")]
    tables = map(shared.dict, (*names, *long_names, f"{stage}-full:cache", f"{stage}-roomy:config"))
    queue = shared.queue(f"new-{stage}-queue")
    return [
        [
            [
                fields(table.scan(limit=None), "key value version"),
                list(table.contents()),
                (info := table.cache_info()) and info.max_size,
            ]
            for table in tables
        ],
        [shared.set(name).contents() for name in long_names],
        list(shared.dict(f"{stage}-full:data").contents()),
        [
            fields(queue.jobs(state), "number value attempts reason")
            for state in ("waiting", "delayed", "taken", "dead")
        ],
        shared.queue(f"{stage}-full:ticks").counts().waiting,
    ]


def kit_contents(shared: kit.BlockingShared, marks: dict[str, Any]) -> dict[str, Any]:
    contents = {f"new-{stage}": new_contents(shared, stage) for stage in marks}
    contents["quotas"] = [(one.prefix, one.quota) for one in shared.list_prefixes() if one.quota]
    return previous.kit_contents(shared, marks) | {name: typed(value) for name, value in contents.items()}


def check_new_state(shared: kit.BlockingShared, stage: str, mark: dict[str, Any]) -> None:
    """Checks the order of eviction, used windows, receipts, and that a full prefix is still full."""
    cache = shared.dict(f"new-{stage}-cache")
    by_age = [entry.key for entry in sorted(cache.scan(), key=lambda entry: entry.version)]
    for key in ("n1", "n2"):
        cache.set(key, bytes(999))
    assert set(cache.contents()) == {*by_age[2:], "n1", "n2"}

    windows = shared.dict(f"new-{stage}-windows")
    sliding = {"limit": 10, "previous": "sliding/7", "weight": 0.5, "ttl": LONG_S}
    assert [windows.hit_moving_window("moving", cost, limit=10, window=LONG_S) for cost in (4, 3)] == [False, True]
    assert [windows.hit_sliding_window("sliding/8", cost, **sliding) for cost in (3, 2)] == [False, True]

    queue = shared.queue(f"new-{stage}-queue")
    assert queue.done(kit.Receipt(*mark["receipt"]))
    assert queue.done(kit.Receipt(*mark["overdue"]), late=True)
    assert queue.put("again", idempotency_key="distant") == mark["distant"]
    assert [job.value for job in queue.take_many(10, timeout=0)] == ["overdue"]

    with pytest.raises(QuotaExceeded):
        shared.dict(f"{stage}-full:data").set("more", bytes(100_000))
    shared.dict(f"{stage}-roomy:config").set("more", bytes(100_000))


def check_running_kit(peers: dict[int, str], answers: Path) -> None:
    previous.check_kit(peers, answers, kit_contents)
    with connected(*peers.values()) as client:
        for stage, mark in load(answers)[0].items():
            check_new_state(kit.on(client).within(TIMEOUT), stage, mark)


def check_kit(log_dir: Path, peers: dict[int, str], answers: Path) -> None:
    with running_in_thread(log_dir, peers, lambda _: kit.SharedState()), connected(*peers.values()) as client:
        check_running_kit(peers, answers)
        if len(peers) > 1:
            assert client.status().quota.limit == QUOTA_BYTES
            assert_three_equal_states(client)
