"""The calls of a node that has failed say why, and its probes do not."""

import errno

import pytest

from raftify_ffi import Closed, MachineFailed, Raft, Replicated, command, query
from support.harness import quick_config
from support.polling import TIMEOUT

REASON = "the cause of the failure"


class Failing(Replicated):
    @command
    def fail(self, kind: str) -> None:
        kinds = {"disk": OSError, "exit": SystemExit, "interrupt": KeyboardInterrupt}
        raise kinds[kind](errno.EIO, REASON)

    @query
    def get(self) -> int:
        return 0


def check_calls(raft):
    for call in (
        lambda: raft.call(Failing.fail, "disk"),
        lambda: raft.call(Failing.get),
        lambda: raft.read(id),
        lambda: raft.wait_for(ready=True),
        lambda: next(raft.watch(Failing.get)),
        raft.snapshot,
        raft.step_down,
        raft.get_peers,
    ):
        with pytest.raises(Closed, match=REASON):
            call()

    # Applications publish the probes, and an error can quote stored values.
    assert raft.healthz() == (503, "stopped; for the cause, see the node's log")
    assert raft.readyz(timeout=TIMEOUT) == (503, "node 1 is not running; for the cause, see its log")
    assert REASON in raft.status.error


@pytest.mark.parametrize("kind", ["disk", "exit", "interrupt"])
def test_a_blocking_node_reports_its_failure_before_and_after_it_is_closed(tmp_path, caplog, kind):
    with Raft.build_blocking(1, "127.0.0.1:0", Failing(), quick_config(tmp_path)) as raft:
        with pytest.raises(MachineFailed, match=REASON):
            raft.call(Failing.fail, kind)
        with pytest.raises((Closed, MachineFailed), match=REASON):  # it is still stopping
            raft.read(id)
        with pytest.raises(MachineFailed, match=REASON):
            raft.wait()
        check_calls(raft)

    with pytest.raises(MachineFailed, match=REASON):
        raft.wait()
    check_calls(raft)
    assert REASON in caplog.text


async def test_the_probes_of_a_failed_node_do_not_quote_its_error(tmp_path):
    async with Raft.build(1, "127.0.0.1:0", Failing(), quick_config(tmp_path)) as raft:
        with pytest.raises(MachineFailed, match=REASON):
            await raft.call(Failing.fail, "disk")
        while_stopping = [raft.healthz(), await raft.readyz(timeout=TIMEOUT)]
        with pytest.raises(MachineFailed, match=REASON):
            await raft.wait()

        assert raft.healthz()[0] == (await raft.readyz())[0] == 503
        assert REASON not in str([while_stopping, raft.healthz(), await raft.readyz()])
