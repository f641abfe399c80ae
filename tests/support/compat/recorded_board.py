"""The classes of a cluster that release 0.5.0 wrote. Their names and commands must not change."""

import enum
from dataclasses import dataclass

from raftify_ffi import Json, Replicated, Table, command, query


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Event:
    kind: str
    payload: Json


class Card(Replicated):
    """Before library format 5, a call could not create one, because no `__init__` sets its fields."""

    votes: int = 10
    colour: Colour = Colour.BLUE
    size: tuple[float, str] = (1.5, "cm")
    body: Json = None

    @command
    def vote(self, body: Json) -> int:
        self.votes += 1
        self.body = [self.body, body]
        return self.votes


class Board(Replicated):
    title: str = "untitled"
    settings: Json = 0
    cards: dict[str, Card]
    documents: dict[str, Json]
    rows: Table[str, Json]
    events: list[Event]

    def __init__(self) -> None:
        self.cards, self.documents, self.rows, self.events = {}, {}, Table(), []

    @command
    def put(self, key: str, value: Json) -> None:
        self.documents[key] = value
        self.rows[key] = value

    @command
    def note(self, event: Event, settings: Json = None) -> None:
        self.events.append(event)
        self.settings = {"before": self.settings, "now": settings}
        self.title += "!"

    @query
    def everything(self) -> list[str]:
        cards = [(name, one.votes, one.colour.value, one.size, one.body) for name, one in self.cards.items()]
        values = (self.title, self.settings, *cards, *self.documents.items(), *self.rows.items(), *self.events)
        return [repr(one) for one in values]
