"""Strange input to the Python side: any text gives a value or the documented error, and bytes
arrive unchanged on the other side."""

import asyncio
import json
import random
from pathlib import Path

import pytest

from raftify_ffi import ApplyError, ClusterJoinTicket, Config, InvalidArgument, InvalidConfig, RaftError
from raftify_ffi._errors import error_from_json
from raftify_ffi._model.events import Event, event_from_json
from support.faults.malformed_input import raises_nothing_but, texts
from support.harness import one_node

CASES = 2000
TICKET = ClusterJoinTicket(4, "a:1", "b:2", {1: "b:2", 2: "c:3"}, 1, "ab").to_dict()  # type: ignore[arg-type]


def test_any_text_is_a_ticket_or_an_invalid_argument() -> None:
    def decode(text: str) -> None:
        ticket = ClusterJoinTicket.from_json(text)
        assert ClusterJoinTicket.from_json(ticket.to_json()) == ticket

    assert raises_nothing_but(InvalidArgument, decode, texts(1, CASES, TICKET)) > 50


def test_any_text_of_the_library_is_an_error() -> None:
    facts = {
        "code": -8,
        "message": "m",
        "committed": None,
        "retryable": False,
        "leader_id": 1,
        "index": 7,
        "field": "f",
    }
    for text in texts(2, CASES, facts):
        assert isinstance(error_from_json(text), RaftError)


@pytest.mark.parametrize("name", ["leader_changed", "role_changed", "members_changed", "snapshot_taken", "of tomorrow"])
def test_any_object_of_the_library_is_an_event(name: str) -> None:
    facts = {"event": name, "term": 1, "leader_id": 1, "role": "leader", "index": 1, "size": 3, "voters": [1]}

    def decode(text: str) -> None:
        assert isinstance(event_from_json(text.encode()), Event)

    # The library never sends anything that is no JSON, so these errors are allowed.
    raises_nothing_but((ValueError, RecursionError), decode, texts(3, CASES, {**facts, "addresses": {"1": "a:1"}}))


def test_any_plain_data_are_settings_or_an_invalid_config() -> None:
    def decode(text: str) -> None:
        try:
            settings = json.loads(text)
        except ValueError, RecursionError:
            return
        Config.from_dict(settings)

    good = {"log_dir": "x", "tick_interval": 0.1, "initial_peers": {"1": "a:1"}, "raft": {"election_tick": 10}}
    raises_nothing_but(InvalidConfig, decode, texts(4, CASES, good))


class Echo:
    """A store that answers each command with its bytes reversed, or raises them."""

    def __init__(self) -> None:
        self.seen: list[bytes] = []

    def apply(self, command: bytes) -> bytes:
        self.seen.append(command)
        if command[:1] == b"!":
            raise ValueError(command.hex())
        return command[::-1]

    def snapshot(self) -> bytes:
        return b""

    def restore(self, snapshot: bytes) -> None:
        pass


@pytest.mark.parametrize("seed", [5])
async def test_commands_and_results_of_any_bytes_cross_the_border_as_they_were(seed: int, tmp_path: Path) -> None:
    dice = random.Random(seed)
    store = Echo()
    async with one_node(tmp_path, store) as raft:

        def commands() -> list[bytes]:
            sizes = (dice.choice([0, 1, 7, 8, 9, 255, 4096, 70_000]) for _ in range(dice.randrange(1, 40)))
            return [dice.choice([b"", b"!"]) + dice.randbytes(size) for size in sizes]

        async def check(sent: list[bytes], together: bool) -> None:
            if together:
                outcomes = list(await raft.propose_many(sent, return_exceptions=True))
            else:
                outcomes = list(await asyncio.gather(*map(raft.propose, sent), return_exceptions=True))
            for command, outcome in zip(sent, outcomes):
                if command[:1] == b"!":
                    assert isinstance(outcome, ApplyError)
                    assert outcome.text[:200] == command.hex()[:200]
                else:
                    assert outcome == command[::-1]

        rounds = [commands() for _ in range(12)]
        await asyncio.gather(*(check(sent, number % 2 == 0) for number, sent in enumerate(rounds)))
        assert sorted(store.seen) == sorted(command for sent in rounds for command in sent)
