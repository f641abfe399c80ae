"""Builds frames: JSON-serializable copies of the state that the page renders."""

import shutil
import sys
import time
from pathlib import Path
from typing import Any, Final

from ._chaos import Chaos
from ._cluster import Cluster
from ._node import ELECTION_TIMEOUT_S
from ._process import NodeProcess
from ._writer import HISTORY_S, MIN_OUTAGE_S, Writer

#: The number of recent events in a frame.
MAX_EVENTS: Final = 50


class View:
    def __init__(self, cluster: Cluster, writer: Writer, chaos: Chaos) -> None:
        self._cluster = cluster
        self._writer = writer
        self._chaos = chaos
        self._begun = time.monotonic()
        self._command_line = command_line()

    def frame(self, since: float) -> dict[str, Any]:
        """Returns the current state, and the writes acknowledged after `since`.

        Times are in seconds since the start of the demo.
        """
        now = time.monotonic() - self._begun
        answers = [(answer.time - self._begun, answer.took) for answer in list(self._writer.answers)]
        reigns = list(self._cluster.reigns)
        return {
            "run": self._begun,
            "now": now,
            "cli": self._command_line,
            "electionTimeout": ELECTION_TIMEOUT_S,
            "gap": MIN_OUTAGE_S,
            "answered": self._writer.answered,
            "lost": self._writer.lost,
            "waitsSince": self._writer.since - self._begun if self._writer.answered else now,
            "answers": [answer for answer in answers if answer[0] > max(since, now - HISTORY_S)],
            "pauses": [
                {"term": term, "until": answer.time - self._begun, "took": answer.took}
                for term, answer in list(self._writer.pauses)
            ],
            "leader": reigns[-1].leader,
            "reigns": [
                {
                    "time": reign.time - self._begun,
                    "leader": reign.leader,
                    "term": reign.term,
                    "first": reign.first_index,
                }
                for reign in reigns
            ],
            "news": [{"clock": told.clock, "text": told.text} for told in self._cluster.news[-MAX_EVENTS:]],
            "nodes": [self._node(node) for node in self._cluster.nodes],
            "spare": {"id": self._cluster.spare.id, "addr": self._cluster.spare.addr},
            "chaos": self._chaos.is_on,
        }

    def _node(self, node: NodeProcess) -> dict[str, Any]:
        status, state = node.status, node.state
        leader = (status.get("peers") or {}).get(str(status.get("leader_id")))
        return {
            "id": node.id,
            "addr": node.addr,
            "pid": node.pid,
            "state": state,
            "reason": node.reason() if state == "ended" else "",
            "cut": self._cluster.is_cut(node),
            "role": status.get("role", "waiting"),
            "term": status.get("term", 0),
            "leader": status.get("leader_id") or 0,
            "heard": leader["last_seen"] if leader else None,
            "vote": node.vote,
            "last": status.get("last_index", 0),
            "committed": status.get("commit_index", 0),
            "applied": status.get("applied_index", 0),
            "text": node.text,
        }


def command_line() -> str:
    """Returns the command that runs `raftify_cli` from the current directory: its name if it is on `PATH`,
    otherwise its path in this Python environment."""
    beside = Path(sys.executable).with_name("raftify_cli")
    if shutil.which("raftify_cli") is not None or not beside.exists():
        return "raftify_cli"
    here = Path.cwd()
    return str(beside.relative_to(here) if beside.is_relative_to(here) else beside)
