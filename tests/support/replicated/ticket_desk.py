"""Two releases of a class. The second adds indexes, which its activation fills in."""

from typing import Annotated

from raftify_ffi import Replicated, Since, Table, command, on_activation, query


class OldArchive(Replicated, name="Archive"):
    closed: tuple[int, ...] = (7,)


class OldDesk(Replicated, name="Desk"):
    owners: Table[int, str]
    archive: OldArchive

    def __init__(self) -> None:
        self.owners = Table()
        self.archive = OldArchive()

    @command
    def add(self, number: int, owner: str) -> None:
        self.owners[number] = owner


class Archive(Replicated):
    closed: tuple[int, ...] = (7,)
    total: Annotated[int, Since(2)] = 0

    @on_activation(2)
    def add_up(self) -> None:
        self.total = len(self.closed)

    @query
    def count(self) -> int:
        return self.total


def numbers_of(desk: Desk, owner: str) -> list[int]:
    return [number for (_, number), _ in desk.by_owner.scan(prefix=(owner,))]


class Desk(Replicated, version=2):
    owners: Table[int, str]
    archive: Archive
    by_owner: Annotated[Table[tuple[str, int], None], Since(2)]
    has_index: Annotated[bool, Since(2)] = False

    def __init__(self) -> None:
        self.owners = Table()
        self.archive = Archive()
        self.by_owner = Table()

    @command(changed=2)
    def add(self, number: int, owner: str) -> None:
        self.owners[number] = owner
        self.by_owner[owner, number] = None

    @on_activation(2)
    def fill_index(self) -> None:
        for number, owner in self.owners.items():
            self.by_owner[owner, number] = None
        self.has_index = True

    @query
    def direct(self, owner: str) -> list[int]:
        return numbers_of(self, owner)

    @query
    def is_indexed(self) -> bool:
        return self.has_index

    @query
    def versioned(self, owner: str) -> list[int] | None:
        numbers = numbers_of(self, owner)
        return numbers if self.raft.version >= 2 else None

    @query(since=2)
    def marked(self, owner: str) -> list[int]:
        return numbers_of(self, owner)
