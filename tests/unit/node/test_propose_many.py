"""`propose_many`: one wait for several commands, whatever the outcome of each."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import ApplyError, Closed, InvalidArgument, ProposalTooLarge, RaftServiceClient, RaftTimeout
from raftify_ffi._bridge.completions import TOKENS, Batch, Waiters
from raftify_ffi._bridge.senders import CommandSender
from support.harness import one_node
from support.plugins.deadlines import growing_timeouts
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue, Scripted


async def test_a_command_that_fails_is_told_in_its_place_or_raised_when_all_are_done(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store) as raft:
        await until(lambda: raft._running.caught_up)  # until then, the node has a request of its own
        commands = [b"a=1", b"raise:ValueError:first", b"a=2", b"raise:KeyError:second", b"a=3"]
        outcomes = await raft.propose_many(commands, return_exceptions=True)
        assert outcomes[0::2] == [b"", b"1", b"2"]
        assert [type(outcome) for outcome in outcomes[1::2]] == [ApplyError, ApplyError]
        assert isinstance(outcomes[1], ApplyError) and isinstance(outcomes[1].__cause__, ValueError)
        with pytest.raises(ApplyError, match="first"):
            await raft.propose_many([*commands, b"b=1"])
        assert store.data == {"a": "3", "b": "1"}
        assert not raft._running.bridge.waiters  # type: ignore[union-attr]


class Listing(KeyValue):
    """A store that keeps the commands in their order."""

    def __init__(self) -> None:
        super().__init__()
        self.commands: list[bytes] = []

    def apply(self, command: bytes) -> bytes:
        self.commands.append(command)
        return command


async def test_the_calls_of_one_turn_keep_their_order_and_none_takes_another_with_it(tmp_path: Path) -> None:
    store = Listing()
    async with one_node(tmp_path, store, max_proposal_size=1000) as raft:
        await until(lambda: raft._running.caught_up)  # until then, the node has a request of its own
        never_sent = asyncio.create_task(raft.propose_many([b"never", b"sent"]))
        calls = (
            raft.propose(b"1"),
            raft.propose_many([b"2", b"3"]),
            raft.propose_many([b"-", b"x" * 1001]),
            raft.propose_many([b"4"]),
            raft.propose(b"5"),
            raft.propose(b"x" * 1001),
            raft.propose(b"6"),
            raft.propose_many([b"7", b"8", b"9"], timeout=TIMEOUT),
        )
        tasks = [asyncio.create_task(call) for call in calls]
        asyncio.get_running_loop().call_soon(never_sent.cancel)
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        refused = [outcomes.pop(5), outcomes.pop(2)]
        assert outcomes == [b"1", [b"2", b"3"], [b"4"], b"5", b"6", [b"7", b"8", b"9"]]
        assert [(type(error), getattr(error, "committed", None)) for error in refused] == [
            (ProposalTooLarge, False)
        ] * 2
        with pytest.raises(asyncio.CancelledError):
            await never_sent
        assert store.commands == [str(number).encode() for number in range(1, 10)]
        assert not raft._running.bridge.waiters  # type: ignore[union-attr]


async def test_calls_that_cannot_be_handed_down_end_and_leave_nothing_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def too_little_memory(*_: object, can_split: bool) -> None:
        raise MemoryError

    async with one_node(tmp_path, Listing()) as raft:
        await until(lambda: raft._running.caught_up)  # until then, the node has a request of its own
        waiters = raft._running.bridge.waiters  # type: ignore[union-attr]

        def calls(count: int) -> list[Coroutine[Any, Any, list[Any]]]:
            return [raft.propose_many([b"1", b"2"]) for _ in range(count)]

        for count in (1, 2):
            # The turn before decides whether a call goes to the library by itself or waits for the
            # end of the turn.
            await asyncio.gather(*calls(count))
            with monkeypatch.context() as patch:
                patch.setattr(CommandSender, "send_all", too_little_memory)
                outcomes = await asyncio.gather(*calls(count), return_exceptions=True)
            assert [type(outcome) for outcome in outcomes] == [MemoryError] * count
            assert not waiters
        assert await raft.propose_many([b"9"]) == [b"9"]


async def test_ctrl_c_during_a_flush_leaves_no_call_unanswered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    submit = CommandSender.send_all

    def interrupt(
        sender: CommandSender, token: int, timeout_ms: int, commands: list[bytes], *, can_split: bool
    ) -> bool:
        if commands == [b"2"]:
            raise KeyboardInterrupt
        return submit(sender, token, timeout_ms, commands, can_split=can_split)

    monkeypatch.setattr(CommandSender, "send_all", interrupt)
    async with one_node(tmp_path, Listing()) as raft:
        outbox, _ = await raft._caller.open_outbox(in_session=False, timeout=None)
        futures: list[asyncio.Future[Any]] = [outbox.put_all([data], 60_000).future for data in (b"1", b"2", b"3")]
        futures.append(outbox.put(b"4", 70_000))
        with pytest.raises(KeyboardInterrupt):
            outbox.flush()

        await until(lambda: all(future.done() for future in futures))
        assert futures[0].result() == [b"1"]
        assert [type(future.exception()) for future in futures[1:]] == [KeyboardInterrupt] * 3


async def test_a_partly_applied_batch_is_not_reported_as_rejected(tmp_path: Path) -> None:
    async with (
        one_node(tmp_path, Listing(), max_proposal_size=1000) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        for second, committed in [(b"small", None), (b"x" * 1001, False)]:
            with pytest.raises(ProposalTooLarge) as raised:
                await client.propose_many([b"x" * 1001, second], timeout=TIMEOUT)
            assert raised.value.committed is committed
        assert raft.store.commands == [b"small"]


async def test_commands_of_adjacent_calls_end_with_their_own_call(tmp_path: Path) -> None:
    store = Listing()
    async with one_node(tmp_path, store) as raft:
        for count in (1, 2, 300):
            # In one batch of `apply`, the tokens of one call follow those of another.
            calls = [raft.propose_many([f"{who}/{i}".encode() for i in range(count)]) for who in range(5)]
            for who, results in enumerate(await asyncio.gather(*calls)):
                assert results == [f"{who}/{i}".encode() for i in range(count)]


async def test_another_loop_may_propose_many(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:

        async def elsewhere() -> list[bytes]:
            calls = (raft.propose_many([b"a=1"] * 50) for _ in range(10))
            return [result for results in await asyncio.gather(*calls) for result in results]

        assert await asyncio.to_thread(lambda: asyncio.run(elsewhere())) == [b""] + [b"1"] * 499


async def test_cancelled_or_past_its_deadline_or_closed_it_leaves_nothing_behind(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store) as raft:
        await until(lambda: raft._running.caught_up)  # until then, the node has a request of its own
        cancelled = asyncio.create_task(raft.propose_many([b"a=1", b"wait", b"a=2"]))
        await store.entered.wait()
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        for timeout in growing_timeouts():
            late = await raft.propose_many([b"a=3", b"a=4"], timeout=timeout, return_exceptions=True)
            assert [type(outcome) for outcome in late] == [RaftTimeout, RaftTimeout]
            if late[1].committed:
                break
        store.gate.set()
        assert await raft.propose_many([b"a=5"]) == [b"4"]
        assert not raft._running.bridge.waiters  # type: ignore[union-attr]
        store.gate.clear()
        store.entered.clear()
        closed = asyncio.create_task(raft.propose_many([b"wait", b"a=6"]))
        await store.entered.wait()
        await raft.close(timeout=0.2)
        with pytest.raises(Closed):
            await closed


async def test_an_outcome_that_is_known_stays_and_the_last_one_ends_the_wait() -> None:
    loop = asyncio.get_running_loop()
    waiters = Waiters(loop)
    batch = Batch(4, loop.create_future())
    waiters.expect(batch, TOKENS.take(4), loop)
    first = batch.first
    assert waiters
    error = Closed("gone")
    waiters.fail(batch, first + 1, error)
    waiters.settle(batch, first, [b"a", b"too late", b"c"])
    assert not batch.future.done()
    assert waiters.batch_of(first + 3) is batch
    waiters.settle(batch, first + 3, [b"d"])
    assert waiters.batch_of(first + 3) is None
    waiters.settle(batch, first + 3, [b"again"])
    assert await batch.future == [b"a", error, b"c", b"d"]
    assert batch.failed
    assert not waiters


async def test_what_ends_with_its_bridge_fails_every_command_that_is_open() -> None:
    loop = asyncio.get_running_loop()
    waiters = Waiters(loop)
    single, batch = loop.create_future(), Batch(2, loop.create_future())
    waiters.expect(batch, TOKENS.take(2), loop)
    waiters.expect((single,), TOKENS.take(1), loop)
    waiters.settle(batch, batch.first, [b"done"])
    waiters.end(lambda: Closed("ended"))
    result, failure = await batch.future
    assert result == b"done"
    assert isinstance(failure, Closed)
    with pytest.raises(Closed):
        await single
    assert not waiters


@pytest.mark.parametrize("session", [False, True])
async def test_a_client_proposes_many_as_a_member_does(tmp_path: Path, session: bool) -> None:
    store = Scripted()
    async with (
        one_node(tmp_path, store) as raft,
        RaftServiceClient.connect(raft.addr, session=session) as client,
    ):
        assert await client.propose_many([]) == []
        commands = [b"a=1", b"raise:ValueError:first", bytearray(b"a=2"), b"raise:KeyError:second", b"a=3"]
        outcomes = await client.propose_many(commands, return_exceptions=True)
        assert outcomes[0::2] == [b"", b"1", b"2"]
        assert [type(outcome) for outcome in outcomes[1::2]] == [ApplyError, ApplyError]
        with pytest.raises(ApplyError, match="first"):
            await client.propose_many([*commands, b"b=1"])
        with pytest.raises(InvalidArgument, match="not str"):
            await client.propose_many(["a=4"])  # type: ignore[list-item]
        # Calls of one turn, of both kinds, reach the log in their order.
        many = [client.propose_many([f"a={n}".encode(), f"b={n}".encode()]) for n in range(50)]
        await asyncio.gather(client.propose(b"a=first"), *many, client.propose(b"a=last"))
        assert store.data == {"a": "last", "b": "49"}
    with pytest.raises(Closed):
        await client.propose_many([b"a=5"])


async def test_commands_of_a_cancelled_client_are_given_up(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.propose(b"a=1")
        never_sent = asyncio.create_task(client.propose_many([b"never", b"sent"]))
        await asyncio.sleep(0)
        never_sent.cancel()
        waits = asyncio.create_task(client.propose_many([b"wait", b"a=2"], timeout=TIMEOUT))
        await store.entered.wait()
        waits.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waits
        connection = client._caller._connection
        assert connection is not None
        await until(lambda: not connection.bridge.waiters.batches)
        store.gate.set()
