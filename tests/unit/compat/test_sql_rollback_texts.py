"""Clients recognise a rollback by its text, so it must not change between releases."""

import pytest

from raftify_ffi._sql.errors import Rollback, may_replay, rollback_message, rollback_reason, sql_error, was_lost

IDLE = "it was idle for longer than idle_timeout=10 seconds while another writer waited"


@pytest.mark.parametrize(
    ("reason", "text", "is_lost", "is_replayed"),
    [
        (Rollback.LEADER_CHANGED, "the leader changed", True, True),
        (Rollback.ASK_AGAIN, "the leader changed", True, True),
        (Rollback.REOPENED, "the leader changed", True, True),
        (Rollback.COMMIT_NOT_LOGGED, "its commit did not reach the log", True, True),
        (Rollback.IDLE, IDLE, False, True),
        (Rollback.SILENT, "its client sent no heartbeat in time while another writer waited", False, True),
        (Rollback.REQUESTED, "its caller asked for it", False, False),
        (Rollback.ENDED, "it has ended", False, False),
        (Rollback.UNCHANGED, "it changed nothing", False, False),
        (Rollback.STATEMENT_FAILED, "a statement failed", False, False),
        (Rollback.QUOTA, "the database has reached its quota", False, False),
    ],
)
def test_reasons_keep_their_texts_and_effects(reason, text, is_lost, is_replayed):
    error = sql_error(f"the transaction was rolled back, because {text}; run it again from the start")
    assert rollback_message(reason, idle_timeout=10.0) == str(error)
    assert (was_lost(error), may_replay(error)) == (is_lost, is_replayed)


def test_unknown_reason_is_a_rollback_that_is_not_replayed():
    error = sql_error("the transaction was rolled back, because of a later release")
    assert rollback_reason(error) is Rollback.OTHER and not may_replay(error)
    assert rollback_reason(sql_error("no such table: t")) is None
