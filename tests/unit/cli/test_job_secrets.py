"""`raftify_cli` masks the secrets in the jobs of an outbox's queue."""

import asyncio
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import msgspec
import pytest
from pydantic import BaseModel, RootModel, SecretBytes, SecretStr

from raftify_ffi import Datastore, Outbox, StoredAs, command, kit
from support.harness import one_node
from support.running.cli_runner import answer, raftify_cli

MASK = "**********"
PASSWORD = "hunter2"
SECRET = SecretStr(PASSWORD)


class Login(NamedTuple):
    user: str
    password: SecretStr


class Tagged(msgspec.Struct, array_like=True, tag=True):
    user: str
    password: SecretStr


class Tokens(RootModel[dict[str, SecretStr]]):
    pass


class Extras(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, SecretStr]


class Key(BaseModel):
    data: SecretBytes | None = None


@dataclass
class Invitation:
    user: str
    password: Annotated[SecretStr, StoredAs("code")]
    others: tuple[str, Login, Tagged, Tokens, Extras, list[Key]]


INVITATION = Invitation(
    "ann",
    SECRET,
    (
        "plain",
        Login("bob", SECRET),
        Tagged("eve", SECRET),
        Tokens({"api": SECRET}),
        Extras(other=SECRET),
        [Key(data=SecretBytes(PASSWORD.encode()))],
    ),
)


class Club(Datastore):
    invitations: Outbox[Invitation] = Outbox("club:mails")
    codes: Outbox[SecretStr]

    @command
    def invite(self) -> None:
        self.invitations.put(INVITATION)
        self.codes.put(SECRET)


@pytest.fixture
async def club(tmp_path):
    async with one_node(tmp_path / "logs", Club()) as raft:
        await raft.call(Club.invite)
        yield raft


async def test_only_a_worker_gets_the_secrets_of_a_job(club, tmp_path):
    async def cli(group, name, *words):
        done = await asyncio.to_thread(raftify_cli, tmp_path, group, name, club.addr, *words)
        assert done.returncode == 0, done.stderr
        assert PASSWORD not in done.stdout + done.stderr
        return done

    (job,) = answer(await cli("queue", "jobs", "club:mails", "-o", "json"))
    assert (job["value"]["user"], job["value"]["code"]) == ("ann", MASK)
    assert job["value"]["others"][:3] == ["plain", ["bob", MASK], ["Tagged", "eve", MASK]]
    assert answer(await cli("queue", "job", "club:mails", str(job["number"]))) == job
    assert MASK in (await cli("queue", "jobs", "codes", "-o", "table")).stdout

    async with kit.on(club) as shared:
        taken = await shared.queue("club:mails", Invitation).take()
        assert taken.value == INVITATION
        await taken.dead_letter("no such user")
        await shared.timers.every("remind", 3600, queue="club:mails", value=INVITATION)
        await shared.queue("notes").put("hello")

    assert answer(await cli("queue", "dead", "club:mails"))[0]["value"] == job["value"]
    assert answer(await cli("timer", "show", "remind"))["value"]["code"] == MASK
    assert answer(await cli("queue", "jobs", "notes", "-o", "json"))[0]["value"] == "hello"
