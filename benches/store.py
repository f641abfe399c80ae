"""The replicated map as state machines of raftify_ffi."""

from load import Map

from raftify_ffi import Replicated, command, query


class Store(Map):
    def apply(self, command: bytes) -> None:
        self.put(command)

    def snapshot(self) -> bytes:
        return self.dump()

    def restore(self, snapshot: bytes) -> None:
        self.load(snapshot)


class AsyncStore(Store):
    async def apply(self, command: bytes) -> None:  # type: ignore[override]
        self.put(command)


class Table(Replicated):
    """The same as a class."""

    values: dict[bytes, bytes]

    def __init__(self) -> None:
        self.values = {}

    @command
    def put(self, key: bytes, value: bytes) -> None:
        self.values[key] = value

    @query
    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)


class TableView(Map):
    """Reports the state of a `Table`."""

    def __init__(self, table: Table) -> None:
        super().__init__()
        self._table = table

    def state(self) -> dict[str, int]:
        self.values = self._table.values
        return super().state()
