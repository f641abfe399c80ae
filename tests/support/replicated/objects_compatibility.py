"""Helpers that the `test_objects_compatibility.py` files share."""

import pydantic

from raftify_ffi import Replicated, command


@pydantic.dataclasses.dataclass
class Seat:
    row: int = pydantic.Field(ge=1)


class HallV1(Replicated, name="Hall"):
    @command
    def count(self) -> int:
        return 0


class Hall(Replicated, version=2, before=HallV1):
    seats: list[Seat]

    def __init__(self) -> None:
        self.seats = []

    def upgrade(self, old: HallV1) -> None:
        self.seats = []

    @command
    def count(self) -> int:
        return 0

    @command
    def book(self, seat: Seat) -> list[Seat]:
        self.seats.append(seat)
        return self.seats
