"""The keys of `raftify_cli status --watch`, and the lines at the bottom that name them and say what they did."""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
lazy import termios
lazy import tty

from rich.text import Text

from ._exit import CliError, one_line, outcome_hint
from ._render import printable
from ._status import View

#: Hands the leadership to this voter, or without one to the voter whose log is most up to date. Returns the
#: new leader, if it is known.
HandOver = Callable[[int | None], Awaitable[int | None]]

_KEYS_HELP: Final = "t: transfer leadership, q: quit"


class Keys:
    """The keyboard state: whether the user is choosing a node, and the result."""

    def __init__(self, hand_over: HandOver) -> None:
        self._hand_over = hand_over
        self.ended = False
        #: Whether the screen shows the cluster as it was before the last key.
        self.outdated = False
        #: The newest look at the cluster.
        self.view = View({})
        #: The digits of the id typed so far, or None if no node is being chosen.
        self._typed: str | None = None
        #: What came of the last key.
        self._said = ""
        self._working: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    def lines(self) -> Text:
        """Returns the lines at the bottom of the screen."""
        if self._typed is not None:
            others = ", ".join(map(str, self._others()))
            asked = f"Transfer leadership to which node? {others}, or t for any; Esc cancels. {self._typed}"
            return Text(asked.rstrip(), style="bold")
        text = Text(f"{printable(self._said)}\n" if self._said else "", style="bold")
        return text.append(_KEYS_HELP, style="dim not bold")

    def press(self, key: str) -> None:
        """Does what the key is for."""
        self._changed.set()
        typed, self._typed = self._typed, None
        if key in "qQ":
            self.ended = True
        elif self._working is not None:
            pass  # one thing after the other
        elif typed is None:
            self._said = ""
            if key in "tT":
                self._begin_choice()
        elif key in "tT":
            self._begin(None)
        elif key.isdecimal():
            self._choose(typed + key)
        elif key in "\r\n" and typed:
            self._choose(typed, whole=True)
        else:
            self._said = "transfer cancelled"

    def _others(self) -> list[int]:
        """Returns the voters that could lead in place of the leader."""
        return sorted(self.view.up() - {self.view.leader_id()})

    def _begin_choice(self) -> None:
        leader = self.view.leader_id()
        if leader is None:
            self._said = "cannot transfer leadership: there is no leader"
        elif not self._others():
            self._said = f"node {leader} stays the leader: no other voter is up"
        else:
            self._typed = ""

    def _choose(self, typed: str, whole: bool = False) -> None:
        """Takes the digits of an id. Enter ends it where a longer id begins with the same ones."""
        found = [one for one in self._others() if str(one).startswith(typed)]
        if int(typed) in found and (whole or len(found) == 1):
            self._begin(int(typed))
        elif found and not whole:
            self._typed = typed
        else:
            self._said = f"transfer cancelled: {typed} is not another running voter"

    def _begin(self, node: int | None) -> None:
        self._said = "transferring leadership"
        self._working = asyncio.ensure_future(self._work(node))

    async def _work(self, node: int | None) -> None:
        try:
            now = await self._hand_over(node)
            self._said = f"node {now} is now the leader" if now else "leadership was transferred"
            self.outdated = True
        except Exception as error:
            text = error.message if isinstance(error, CliError) else one_line(error) + outcome_hint(error)
            self._said = f"transfer failed: {text}"
        self._working = None
        self._changed.set()

    async def wait(self, other: asyncio.Future[Any]) -> None:
        """Waits until a key has changed something, or the other thing is done."""
        changed = asyncio.ensure_future(self._changed.wait())
        await asyncio.wait([changed, other], return_when=asyncio.FIRST_COMPLETED)
        changed.cancel()
        self._changed.clear()

    @contextmanager
    def read(self) -> Iterator[None]:
        """Reads the keys of the terminal, which gets its settings back in the end."""
        if sys.stdin is None or not sys.stdin.isatty():
            yield
            return
        number, loop = sys.stdin.fileno(), asyncio.get_running_loop()

        def pressed() -> None:
            keys = os.read(number, 64).decode("ascii", "replace")
            # Arrows and the like come as several characters behind an Escape, and are one key.
            for key in ["\x1b"] if keys.startswith("\x1b") else keys:
                self.press(key)

        settings = termios.tcgetattr(number)
        tty.setcbreak(number)
        loop.add_reader(number, pressed)
        try:
            yield
        finally:
            loop.remove_reader(number)
            termios.tcsetattr(number, termios.TCSADRAIN, settings)
            if self._working is not None:
                self._working.cancel()
