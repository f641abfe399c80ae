"""The command `raftify_cli status --watch`: the status of a cluster, refreshed every second, with rates
and the last changes. Its keys are in `_watch_keys`."""

import asyncio
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from rich.console import Group
from rich.layout import Layout
from rich.live import Live
from rich.text import Text

from .._model.status import Role
from . import _render
from ._cluster import connected, transfer_leader
from ._exit import InvalidUsage
from ._node_status import NodeStatus
from ._status import View, explained, headline, look, rows_of
from ._watch_keys import Keys

#: The seconds between two looks. A node that takes longer to answer is shown as unreachable.
POLL_INTERVAL_S: Final = 1.0
#: The number of changes that stay on the screen.
MAX_SHOWN_CHANGES: Final = 8


class History:
    """What the looks before have shown: the rates and changes come from there."""

    def __init__(self) -> None:
        #: The time of the last look, and the committed and applied index of each node.
        self._last: tuple[float, dict[int, tuple[int, int]]] = (0.0, {})
        self._up: dict[int, bool] = {}
        self._leader: tuple[int | None, int] | None = None
        #: Entries per second that each node has applied, and that the cluster has committed.
        self.applied: dict[int, float] = {}
        self.committed: float | None = None
        self.changes: deque[str] = deque(maxlen=MAX_SHOWN_CHANGES)

    def add(self, view: View, now: float, clock: str) -> None:
        """Records one poll of the cluster. `now` is a time in seconds, and `clock` is that time for display."""
        indexes = {status.node_id: (status.commit_index, status.applied_index) for status in view.statuses}
        (before, known), self._last = self._last, (now, indexes)
        span = max(now - before, 1e-9)
        self.applied = {
            node: max(0, applied - known[node][1]) / span for node, (_, applied) in indexes.items() if node in known
        }
        highest = [max((commit for commit, _ in some.values()), default=None) for some in (known, indexes)]
        old, new = highest
        self.committed = None if old is None or new is None else max(0, new - old) / span
        for text in self._changes(view):
            self.changes.append(f"{clock}  {text}")

    def _changes(self, view: View) -> Iterator[str]:
        ids = view.ids()
        up = {ids[addr]: False for addr in view.failures() if addr in ids}
        up.update({status.node_id: status.role != Role.STOPPED for status in view.statuses})
        for node, answers in sorted(up.items()):
            if self._up.get(node, answers) != answers:
                yield f"node {node} {'answers again' if answers else 'does not answer'}"
        self._up.update(up)
        if (newest := view.newest()) is None:
            return
        leader = (newest.leader_id, newest.term)
        if self._leader is not None and leader != self._leader:
            lost = f"no leader in term {leader[1]}"
            yield lost if leader[0] is None else f"node {leader[0]} leads in term {leader[1]}"
        self._leader = leader


def frame(view: View, history: History, clock: str) -> Group:
    """Returns the screen."""

    def facts(status: NodeStatus, lag: int) -> list[object]:
        rate = history.applied.get(status.node_id)
        shown = None if rate is None else f"{rate:,.0f}"
        return [status.term, status.applied_index, shown, lag, status.snapshot_index]

    columns = ("id", "addr", "role", "term", "applied", "/s", "lag", "snapshot", "release")
    committed = "" if history.committed is None else f", {history.committed:,.0f} entries committed per second"
    return Group(
        Text(f"{clock}{committed}", style="dim"),
        headline(view),
        _render.Fitted(columns, rows_of(view, facts), spare=("snapshot", "term", "release")),
        explained(view),
        Text("\n".join(["", *history.changes])),
    )


def screen(shown: Group, keys: Keys, width: int) -> Layout:
    """Returns the whole screen, with the lines of the keys at its bottom."""
    lines = keys.lines()
    height = len(lines.wrap(_render.console(), width))
    made = Layout()
    made.split_column(Layout(shown), Layout(lines, size=height))
    return made


async def look_later(addrs: Sequence[str], before: View, timeout: float, pause: float) -> View:
    """Asks the given addresses, and the members that the look before has found: one of these may be the only
    one that still answers. Members that were removed are not asked any more."""
    await asyncio.sleep(pause)
    members = before.ids()
    view = await look(list(dict.fromkeys([*addrs, *members])), timeout)
    # Members have had a whole interval to reach the index that the leader had before.
    earlier = before.newest()
    behind = view.members_only().short_of(earlier.commit_index) if earlier and pause else {}
    return replace(view, known=members, behind=behind)


async def _watch(addrs: Sequence[str], timeout: float) -> None:
    view = await look(addrs, timeout)
    if not view.statuses:
        raise view.first_failure()

    async def hand_over(node: int | None) -> int | None:
        async with connected(list(view.answers), timeout) as client:
            return await transfer_leader(client, node, timeout)

    history, keys, console = History(), Keys(hand_over), _render.console()
    with keys.read(), Live(console=console, screen=True, auto_refresh=False) as live:
        while not keys.ended:
            clock = time.strftime("%H:%M:%S")
            history.add(view, time.monotonic(), clock)
            keys.view, shown = view, frame(view, history, clock)
            looking = asyncio.ensure_future(look_later(addrs, view, min(timeout, POLL_INTERVAL_S), POLL_INTERVAL_S))
            while not (keys.ended or looking.done()):
                live.update(screen(shown, keys, console.width), refresh=True)
                await keys.wait(looking)
                if keys.outdated:
                    keys.outdated = False
                    looking.cancel()
                    looking = asyncio.ensure_future(look_later(addrs, view, min(timeout, POLL_INTERVAL_S), 0))
            if keys.ended:
                looking.cancel()
                await asyncio.wait([looking])
            else:
                view = looking.result()


def watch(addrs: Sequence[str], timeout: float, output: str | None) -> None:
    """Shows the status until q or Ctrl-C is pressed."""
    if output == "json" or not sys.stdout.isatty():
        raise InvalidUsage("--watch requires a terminal; in a script, run the command repeatedly with -o json")
    if _render.console().is_dumb_terminal:
        raise InvalidUsage("--watch requires a terminal that can move the cursor (check TERM); omit --watch")
    try:
        asyncio.run(_watch(addrs, timeout))
    except KeyboardInterrupt:
        pass  # this is one of the two ways to end it
