"""A schema that changes with pydantic's version names that cause, and the way out."""

import re
from typing import Annotated

import pytest
from annotated_types import MaxLen
from pydantic import Field, create_model

from raftify_ffi import Raft, Replicated, WrongDirectory, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.replicated.replica import Replica, holder_of

Name = Annotated[str, Field(min_length=1, max_length=50)]


def user_with(annotation, field):
    return create_model("User", name=(annotation, field))


def user_of_the_other_pydantic():
    """Returns a model with the limit that the installed pydantic does not choose for `OVERRIDING`."""
    text = signature_of(holder_of(OVERRIDING).put).kinds["value"].text
    return user_with(str, Field(min_length=1, max_length=50 if "max_length=20" in text else 20))


OVERRIDING = user_with(Name, Field(max_length=20))


async def test_the_error_names_the_cause_and_a_declaration_that_opens_the_state():
    replica = Replica(holder_of(user_of_the_other_pydantic()))
    with pytest.raises(WrongDirectory, match=r"`User\.name` was .* version of pydantic, that is the cause") as error:
        DeterministicMachine(holder_of(OVERRIDING)()).restore(await replica.snapshot())

    (advised,) = re.findall(r"write `= (Field\(.*?\))`", str(error.value))
    await replica.restart(holder_of(user_with(str, eval(advised))))
    assert replica.machine.has_begun


@pytest.mark.parametrize(
    ("annotation", "field"),
    [
        (str, Field(max_length=20)),
        (Name, Field(pattern="a")),
        (Name, Field(max_length=50)),
        (Annotated[Name, Field(max_length=20)], ...),
        (Annotated[str, MaxLen(50)], Field(max_length=20)),
    ],
)
async def test_pydantic_is_not_blamed_for_a_field_on_which_its_versions_agree(annotation, field):
    snapshot = await Replica(holder_of(user_with(str, Field(max_length=5)))).snapshot()
    with pytest.raises(WrongDirectory, match=r"`User\.name` was") as error:
        DeterministicMachine(holder_of(user_with(annotation, field))()).restore(snapshot)
    assert "pydantic" not in str(error.value)


def users(model):
    class Users(Replicated, version=2):
        @command(since=2)
        def add(self, user: model) -> None:
            pass

    return Users()


@pytest.mark.parametrize("has_changed", [False, True])
async def test_a_node_logs_the_cause_if_the_hash_of_a_later_version_has_changed(has_changed, tmp_path, caplog):
    (addr,) = free_addrs(1)
    first = user_of_the_other_pydantic() if has_changed else OVERRIDING
    async with Raft.build(1, addr, users(first), quick_config(tmp_path), {1: addr}) as raft:
        await raft.verify(timeout=TIMEOUT)

    async with Raft.build(1, addr, users(OVERRIDING), quick_config(tmp_path)):
        assert ("the version of pydantic, the cause is `User.name`" in caplog.text) == has_changed
