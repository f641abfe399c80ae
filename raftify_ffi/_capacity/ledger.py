"""The size of a state in bytes, in total and by prefix (S28, state quota).

Each container of the state has an `Account`, which it charges as it writes. The account passes that on to the state's
`Ledger`, so reading a size takes constant time. Sizes follow from the contents alone: they are the same on every node,
and are neither stored nor hashed. They may have eighths of a byte, which floats add up exactly.
"""

from collections.abc import Iterable
from typing import Any


class Measured:
    """A container that knows its size."""

    __slots__ = ()

    def accounts(self) -> Iterable[Account]:
        """Returns the accounts whose sum is the size. They stay the same while the container exists."""
        raise NotImplementedError

    def usage(self, start: str) -> float:
        """Adds up what is charged to the names that begin with `start`. It may take time in proportion to the size."""
        return 0


class Account(Measured):
    """The bytes of one container. A new account, a copy and a loaded pickle belong to no ledger."""

    __slots__ = ("counts_by_prefix", "ledger", "size")

    def __init__(self) -> None:
        self.size: float = 0
        self.ledger: Ledger | None = None
        self.counts_by_prefix = False

    def accounts(self) -> Iterable[Account]:
        return (self,)

    def charge(self, name: str, size: float) -> None:
        """Adds bytes, or subtracts them if `size` is negative. They also count towards the prefix of `name`, which is
        the text up to its first colon.
        """
        self.size += size
        if (ledger := self.ledger) is not None:
            ledger.total += size
            if ledger.by_prefix and self.counts_by_prefix:
                ledger.charge_prefix(name, size)

    def resize(self, size: float) -> None:
        """Sets the size after a change of any number of names, whose prefixes must then be measured again."""
        self.charge("", size - self.size)
        if self.ledger is not None and self.counts_by_prefix:
            self.ledger.by_prefix.clear()

    def __getstate__(self) -> tuple[Any, ...]:
        return None, {"size": self.size}

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        Account.__init__(self)
        for name, value in state[1].items():
            setattr(self, name, value)

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and self.__getstate__() == other.__getstate__()

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.size:,.0f} bytes>"


class Sizes(Account):
    """The account of plain containers, which cannot add up the entries of a name themselves."""

    __slots__ = ("by_name",)

    def __init__(self) -> None:
        super().__init__()
        self.by_name: dict[str, int] = {}

    def add(self, name: str, size: int) -> None:
        """Like `charge`, but also remembers the name."""
        self.size += size  # `charge`, without a call for every write
        if (ledger := self.ledger) is not None:
            ledger.total += size
            if ledger.by_prefix and self.counts_by_prefix:
                ledger.charge_prefix(name, size)
        if total := self.by_name.pop(name, 0) + size:
            self.by_name[name] = total

    def usage(self, start: str) -> int:
        return sum([size for name, size in self.by_name.items() if isinstance(name, str) and name.startswith(start)])

    def __getstate__(self) -> tuple[Any, ...]:
        return None, {"size": self.size, "by_name": self.by_name.copy()}


class Ledger:
    """The sum of the accounts of one state."""

    __slots__ = ("_accounts", "by_prefix", "changed", "spare", "total")

    def __init__(self) -> None:
        self.total: float = 0
        #: The sizes of the tracked prefixes, each with its colon. To track one, enter its measured size. Tracking them
        #: all could take more memory than the state, because any name may have a prefix of its own.
        self.by_prefix: dict[str, float] = {}
        #: The tracked prefixes that have been charged since the reader last cleared this.
        self.changed: set[str] = set()
        #: `Limit.spare` for the command that the leader is judging. Only marks for freeing space may read it.
        self.spare = 0
        self._accounts: dict[int, Account] = {}

    def charge_prefix(self, name: str, size: float) -> None:
        # An application's command can pass any value, and must not fail on only the nodes that track a prefix.
        if isinstance(name, str) and (start := name[: name.find(":") + 1]) in self.by_prefix:
            self.by_prefix[start] += size
            self.changed.add(start)

    def attach(self, accounts: Iterable[Account], by_prefix: Iterable[Account]) -> None:
        """Replaces the ledger's accounts. `by_prefix` is the subset that counts towards prefixes."""
        named = set(map(id, by_prefix))
        if named != {key for key, account in self._accounts.items() if account.counts_by_prefix}:
            self.by_prefix.clear()
        for account in self._accounts.values():
            account.ledger = None
        self._accounts = {id(account): account for account in accounts}
        for key, account in self._accounts.items():
            account.ledger, account.counts_by_prefix = self, key in named
        self.total = sum(account.size for account in self._accounts.values())


def text_size(*values: object) -> int:
    """Returns the most bytes that the contents of strings and bytes need. An application's command can pass any value."""
    size = 0
    for value in values:
        if isinstance(value, str):
            size += len(value) if value.isascii() else 4 * len(value)
        elif isinstance(value, bytes):
            size += len(value)
    return size
