"""Messages that a command can store or return keep the wording of release 5ebaf16 in library format 1."""

import json

from support.compat.caught_errors import Catcher
from support.locations import DATA
from support.replicated.replica import Replica

RECORDED = json.loads((DATA / "caught_errors.json").read_text(encoding="utf-8"))


def test_format_1_has_the_recorded_messages() -> None:
    assert Replica(Catcher, format=1).call(Catcher.messages) == RECORDED


def test_format_2_rewords_each_message_and_keeps_its_type() -> None:
    messages = Replica(Catcher, format=2).call(Catcher.messages)
    assert messages[0] == "the lease expired"
    assert not set(messages) & set(RECORDED)
    assert [one.partition(":")[0] for one in messages[1:]] == [one.partition(":")[0] for one in RECORDED[1:]]
