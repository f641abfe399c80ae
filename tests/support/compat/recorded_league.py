"""The class of a cluster that release 0.4.0 wrote. Its names and commands must not change."""

import json
from typing import Annotated

from raftify_ffi import Replicated, Since, Table, command, kit, query


class Scores(kit.Counters):
    @command
    def relegate(self) -> str:
        """Uses the field as a dict, which needs library format 4."""
        self.numbers = {name: number // 2 for name, number in self.numbers.copy().items()} | {"bye": 1, "newest": 2}
        return self.numbers.popitem()[0]


class League(Replicated, name="League", version=2):
    scores: Scores
    teams: kit.Sets
    games: Table[int, str]
    cups: Annotated[str, Since(2)] = ""

    def __init__(self) -> None:
        self.scores, self.teams, self.games = Scores(), kit.Sets(), Table()

    @command
    def play(self, number: int) -> None:
        self.games[number] = (
            f"{self.teams.members.count('all')} teams, {self.raft.index} {self.raft.now} {self.raft.random.random()}"
        )

    @command
    def forget(self) -> None:
        self.games.clear()
        self.scores.numbers.clear()

    @query
    def everything(self) -> list[str]:
        return [json.dumps(self.scores.numbers), *self.games.values(), getattr(self, "cups", "")]

    @command(since=2)
    def win(self, cup: str) -> None:
        self.cups += cup
