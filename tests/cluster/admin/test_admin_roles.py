"""Who may make the library's calls for admins. `engine/src/transport/access_tests.rs` covers every route."""

import logging

import pytest
from msgspec import msgpack

from raftify_ffi import (
    Datastore,
    InvalidArgument,
    PermissionDenied,
    RaftServiceClient,
    Refused,
    Replicated,
    Table,
    TlsConfig,
    command,
    query,
)
from support.harness import nodes_in_one_loop, one_node
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli

PREFIX = b"\xc1raftifyadmin"
GET = PREFIX + msgpack.encode({"call": "get", "table": "notes", "key": b"a"})
SET = PREFIX + msgpack.encode({"call": "set", "table": "notes", "key": b"a", "row": msgpack.encode("changed")})


class Notes(Datastore):
    notes: Table[str, str]

    @command
    def add(self, key: str, text: str) -> None:
        self.notes[key] = text

    @query
    def count(self) -> int:
        return len(self.notes)


class DeterministicNotes(Replicated):
    notes: Table[str, str]

    def __init__(self):
        self.notes = {"a": "secret"}


class Echo:
    def apply(self, command):
        return command

    def query(self, data):
        return data

    def snapshot(self):
        return b""

    def restore(self, snapshot):
        pass


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    """The certificate for each role."""
    directory = tmp_path_factory.mktemp("tls")
    roles = ["admin", "client", "read-only"]
    clients = [argument for role in roles for argument in ("--client", f"{role}={role}")]
    done = raftify_cli(directory, "tls", "init", ".", "--host", "node=127.0.0.1", *clients)
    assert done.returncode == 0, done.stderr
    return {
        name: TlsConfig(directory / f"{name}.pem", directory / f"{name}-key.pem", directory / "ca.pem")
        for name in ["node", *roles]
    }


async def first_result(client, data):
    return await anext(aiter(client.watch(data)))


async def assert_denied(verb, call):
    with pytest.raises(PermissionDenied, match=f"may not {verb} the data directly; use one with the role admin"):
        await call


async def test_only_an_admin_reads_and_writes_rows_on_any_member(tmp_path, tls, caplog):
    caplog.set_level(logging.INFO, "raftify")
    async with nodes_in_one_loop(tmp_path, 3, Notes, tls=tls["node"]) as rafts:
        await rafts[0].call(Notes.add, "a", "secret")
        for raft in rafts:
            await raft.wait_for(ready=True, timeout=TIMEOUT)
            for role, session in [("read-only", False), ("client", False), ("client", True)]:
                async with RaftServiceClient.connect(raft.addr, tls=tls[role], session=session) as client:
                    assert await client.call(Notes.count) == 1
                    await assert_denied("read", client.query(GET))
                    await assert_denied("read", first_result(client, GET))
                    await assert_denied("change", client.propose(SET))
                    await assert_denied("change", client.propose_many([SET, SET]))
            async with RaftServiceClient.connect(f"raftify://{raft.addr}?level=stale", tls=tls["client"]) as client:
                await assert_denied("read", client.query(GET))
        assert not any("the data directly" in line and "audit:" in line for line in caplog.messages)

        follower = next(raft for raft in rafts if raft.status.leader_id != raft.node_id)
        async with RaftServiceClient.connect(follower.addr, tls=tls["admin"], session=True) as client:
            assert b"secret" in await client.query(GET)
            assert b"secret" in await first_result(client, GET)
            await client.propose(SET)
        await until(lambda: all(raft.store.notes["a"] == "changed" for raft in rafts))

    audited = {line.partition(" asked to ")[2] for line in caplog.messages if 'audit: "admin"' in line}
    assert audited == {"read the data directly", "change the data directly"}


async def test_no_other_prefix_or_wrapper_lets_a_client_in(tmp_path, tls):
    expecting = b"\x94" + msgpack.encode(["raftify", 1, "expecting"])[1:] + b"\x92\x90"
    with_state_id = b"\x94" + msgpack.encode(["raftify", 1, "with_state_id"])[1:]
    wrappers = [b"\xc1headroom\1", b"\xc1raftify", b"\xc1raftify\xc1", b"\x91", expecting, with_state_id]

    async with one_node(tmp_path, Notes(), tls=tls["node"]) as raft:
        await raft.call(Notes.add, "a", "secret")
        async with RaftServiceClient.connect(raft.addr, tls=tls["client"]) as client:
            for send, call in [(client.query, GET), (client.propose, SET)]:
                bare = call.removeprefix(PREFIX)
                for data in [bare, b"admin" + bare, *(one + inner for one in wrappers for inner in (call, bare))]:
                    with pytest.raises((Refused, InvalidArgument)):
                        await send(data)
        assert dict(raft.store.notes) == {"a": "secret"}


async def test_another_class_can_be_read_by_an_admin_and_never_logs_a_write(tmp_path, tls):
    async with one_node(tmp_path, DeterministicNotes(), tls=tls["node"]) as raft:
        await raft.wait_for(ready=True, timeout=TIMEOUT)
        async with RaftServiceClient.connect(raft.addr, tls=tls["client"]) as client:
            with pytest.raises(PermissionDenied):
                await client.query(GET)
        async with RaftServiceClient.connect(raft.addr, tls=tls["admin"]) as client:
            assert b"secret" in await client.query(GET)
            with pytest.raises(InvalidArgument, match="reserved for cluster members"):
                await client.propose(SET)


async def test_a_state_machine_for_bytes_has_no_such_prefix(tmp_path, tls):
    async with (
        one_node(tmp_path, Echo(), tls=tls["node"]) as raft,
        RaftServiceClient.connect(raft.addr, tls=tls["client"]) as client,
    ):
        assert (await client.propose(SET), await client.query(GET)) == (SET, GET)
