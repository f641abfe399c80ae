"""How the CLI presents the state of a cluster to an operator."""

import asyncio
import logging
from pathlib import Path
from typing import Any

from raftify_ffi import NoLeader, Raft
from raftify_ffi.cli._status import View
from raftify_ffi.cli._watch import History
from support.harness import free_addrs, quick_config
from support.plugins.deadlines import times_out
from support.running.cli_runner import status_of, unreachable
from support.running.doc_examples import blocks_of
from support.running.operator_pages import DEPLOY, MAINTAIN
from support.state_machines.stores import KeyValue

PAGE = {block.directive: block.text for block in blocks_of("reference", "metrics.md", "cli.md") if block.directive}


def test_every_block_of_the_page_is_run() -> None:
    shells = {f"complete {shell}" for shell in ("bash", "zsh", "fish")}
    files = {f"save {name}" for name in ("prometheus.yml", "alerts.yml")}
    assert PAGE.keys() == shells | files


def test_every_block_of_deploy_and_maintain_is_run() -> None:
    assert [block.directive for block in DEPLOY] == [
        "create the secret",
        "save node.py",
        "save kv@.service",
        "connect with a token",
        "in a client with a token",
    ]
    assert [block.directive for block in MAINTAIN] == [
        "while the three processes run",
        "look at the data",
        "repair a row",
        "export and import",
        "the new process",
        "while the new process runs",
        "while two of the nodes run",
        "while the nodes run",
        "after all nodes have ended",
        "erase deleted data",
        "beside the running cluster",
        "after a majority was lost",
        "after the recovery",
        "before an upgrade",
        "after each node",
    ]


# ---- the log


async def test_a_changed_level_of_the_log_counts_while_the_node_runs(
    tmp_path: Path,
) -> None:
    logger, came = logging.getLogger("raftify"), asyncio.Event()
    before = logger.level

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.levelno == logging.DEBUG:
                came.set()

    handler = Handler()
    logger.addHandler(handler)
    try:
        logger.setLevel(logging.ERROR)
        peers = dict(enumerate(free_addrs(2), start=1))
        async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers):
            logger.setLevel(logging.DEBUG)
            await came.wait()  # each try to reach node 2 is worth a line
    finally:
        logger.removeHandler(handler)
        logger.setLevel(before)


async def test_a_node_without_a_leader_says_for_whom_it_waits(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    async with Raft.build(1, peers[1], KeyValue(), quick_config(tmp_path), peers) as raft:
        reason = f"is waiting for node 2 at {peers[2]}, because a new cluster starts only when"
        await times_out(lambda timeout: raft.wait_for(leader=True, timeout=timeout), NoLeader, reason)


# ---- the status


def seen(**seconds: float | None) -> dict[str, Any]:
    """Returns the peers of node 1, which hears from them so many seconds ago."""
    return {
        key[1:]: {"addr": f"n:{key[1:]}", "connected": since is not None and since < 60, "last_seen": since}
        for key, since in seconds.items()
    }


def test_a_process_that_was_stopped_counts_as_not_answering_and_one_behind_a_firewall_as_up() -> None:
    answers = {"n:1": status_of(1, peers=seen(_2=0.1, _3=2.1)), "n:2": status_of(2), "n:3": unreachable("n:3")}
    # The leader was asked again 2 seconds after node 3 was, and has heard nothing from it since.
    assert View(answers, {"n:3": 2.0}).judge()[1].startswith("2/3 voters up")
    answers["n:1"] = status_of(1, peers=seen(_2=0.1, _3=0.2))
    assert View(answers, {"n:3": 2.0}).judge()[1].startswith("3/3 voters up")


def test_a_voter_that_stays_away_comes_with_the_commands_that_replace_and_remove_it() -> None:
    def advice(since: float | None, **more: float) -> list[str]:
        status = status_of(1, peers=seen(_2=0.1, _3=since), **more)
        return list(map(str, View({"n:1": status, "n:3": unreachable("n:3")}).advice()))

    assert advice(30.0) == []
    (text,) = advice(1500.0)
    assert text.startswith("node 3 has been unreachable for 25 minutes")
    assert "raftify_cli member replace n:1 3 NEW-ID NEW-ADDR" in text and "raftify_cli member remove n:1 3" in text
    assert advice(None) == advice(None, uptime=30.0) == [], "nodes that were just started know nothing of the others"
    assert advice(None, uptime=1500.0) == [text]
    peers = seen(_2=0.1, _3=30.0)
    peers["3"]["refused"] = "node 3 is recorded with a different directory"
    wiped = status_of(1, peers=peers)
    (refused,) = map(str, View({"n:1": wiped, "n:3": unreachable("n:3")}).advice())
    assert refused.startswith("node 3 is refused") and refused.endswith(text.partition(": ")[2])
    useless = {
        f"n:{node}": status_of(node, role=role) for node, role in ((1, "leader"), (2, "follower"), (3, "waiting"))
    }
    summary = "2/3 voters up, tolerates 0 failures; the cluster still serves requests"
    assert View(useless).judge() == (False, summary), "although the leader hears from it"
    (other,) = map(str, View(useless).advice())
    assert other.startswith("node 3 is running, but has no data from its cluster") and other.endswith(
        text.partition(": ")[2]
    )
    lost = status_of(1, role="candidate", leader_id=None, peers=seen(_2=1500.0, _3=1500.0))
    (without,) = map(str, View({"n:1": lost}).advice())
    assert without.startswith("nodes 2, 3 have been unreachable for 25 minutes. Start enough of them for a majority")
    assert without.endswith("raftify_cli recover --help"), "without a majority, no member can be replaced"
    lost = status_of(1, role="candidate", leader_id=None, peers=seen(_2=30.0, _3=30.0))
    assert View({"n:1": lost}).advice() == [], "nobody should begin anew after half a minute"


def test_a_healthy_cluster_names_a_version_that_awaits_activation_or_has_failed() -> None:
    known = {"1": [1, 2], "2": [1, 2], "3": [1, 2]}
    leader = status_of(1, versions={"in_force": 1, "since_index": 0, "known": known})
    answers = {"n:1": leader, "n:2": status_of(2), "n:3": status_of(3)}
    healthy, why = View(answers).judge()
    assert healthy and "version 2 is on every member, but is not active yet" in why
    assert f"raftify_cli version set {leader.addr} 2" in why

    answers["n:1"] = status_of(1, versions={"in_force": 2, "since_index": 5, "known": known, "refused": True})
    healthy, why = View(answers).judge()
    assert healthy and "the upgrade to version 2 failed on node 1" in why


def test_a_healthy_cluster_says_whose_program_holds_a_version_up_and_whose_language_differs() -> None:
    known = {"1": [1, 2], "2": [1, 2], "3": [1]}
    languages = "nodes 1, 2 run Python 3.11 and node 3 runs Python 3.12"
    leader = status_of(1, versions={"in_force": 1, "since_index": 0, "known": known}, languages=languages)
    answers = {"n:1": leader, "n:2": status_of(2), "n:3": status_of(3)}
    healthy, why = View(answers).judge()
    assert healthy and f"version 2 is waiting for the new application on node 3; {languages}, which may" in why
    answers["n:1"] = status_of(1, versions={"in_force": 2, "since_index": 5, "known": known}, languages=None)
    assert View(answers).judge() == (True, "3/3 voters up, tolerates 1 failure; leader 1, term 2")


def test_what_is_watched_has_rates_and_changes() -> None:
    history = History()
    busy = {"commit_index": 1009, "applied_index": 509}
    history.add(View({f"n:{node}": status_of(node) for node in (1, 2, 3)}), 100.0, "a")
    assert (history.committed, history.applied, list(history.changes)) == (None, {}, [])
    history.add(View({"n:1": unreachable("n:1"), "n:2": status_of(2, term=3, leader_id=2, **busy)}), 102.0, "b")
    assert (history.committed, history.applied) == (500.0, {2: 250.0})
    assert list(history.changes) == ["b  node 1 does not answer", "b  node 2 leads in term 3"]
    gone = View({addr: unreachable(addr) for addr in ("n:1", "n:2")}, known={"n:1": 1, "n:2": 2})
    history.add(gone, 103.0, "c")
    assert history.changes[-1] == "c  node 2 does not answer"
    assert gone.verdict().reasons == ["n:1: connection refused", "n:2: connection refused"]
