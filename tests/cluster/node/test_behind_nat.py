"""A node calls itself where it listens. An unused port stands for a public address that it cannot reach."""

from pathlib import Path

import pytest

from raftify_ffi import Raft
from raftify_ffi._model.address import local_address
from support.harness import free_addrs, quick_config
from support.infrastructure.certificates import Authority
from support.state_machines.stores import Purses


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_node_makes_its_own_calls_without_its_public_address(tmp_path: Path, has_tls: bool) -> None:
    local, unused = free_addrs(2)
    public = unused.replace("127.0.0.1", "localhost")
    # The certificate does not name the address that the node listens on.
    tls = Authority(tmp_path / "tls").issue("node", "localhost") if has_tls else None
    with Raft.build_blocking(1, public, Purses(), quick_config(tmp_path, listen_addr=local, tls=tls)) as raft:
        raft.call(Purses.put, "ann")
        applied_index = raft.status.applied_index
        assert raft.backup(tmp_path / "backup").index >= applied_index
        assert public in str(raft.get_peers())
        assert public in raft.debug_node()
        ticket = raft.reserve_id()
        assert (ticket.reserved_id, ticket.leader_addr) == (2, public)


@pytest.mark.parametrize(
    ("listen_addr", "expected"),
    [("0.0.0.0:7", "127.0.0.1:7"), ("[::]:7", "[::1]:7"), ("inner:7", "inner:7"), ("0.0.0.0:0", "127.0.0.1:9")],
)
def test_wildcards_become_addresses_that_can_be_dialled(listen_addr: str, expected: str) -> None:
    assert local_address(listen_addr, "public:9") == expected
