"""`kit_part`: what every part of the kit declares to the layers below it."""

from typing import Any, Final

from ..._capacity.ledger import Account
from ..._classes.definition.methods import Command
from ..._classes.definition.replicated import Replicated, declared_fields_only
from ..._classes.timed import Timed
from ..._formats import BOOKKEEPING_EVICTION_FORMAT

#: By what factor a command can exceed the engine's estimate of its growth. An item of a few bytes can store several copies
#: of a name, which has up to 4 KiB.
BURST_FACTOR: Final = 256
#: Commands that are accepted at the quota may fill each kind of container up to this part of the state, or to the minimum.
_EXEMPT_FRACTION: Final = 1 / 32
_MIN_EXEMPT_BYTES: Final = 1 << 20


def has_spare_memory(growth: float, account: Account) -> bool:
    """Returns whether the node can afford to add this much at the quota. `account` is any account of the state."""
    return account.ledger is not None and growth < account.ledger.spare


def is_within_exemption(size: float, growth: float, account: Account) -> bool:
    """Returns whether one kind of data, which has `size` bytes, may still grow at the quota."""
    total = 0 if account.ledger is None else account.ledger.total
    return size + growth < max(_MIN_EXEMPT_BYTES, total * _EXEMPT_FRACTION) or has_spare_memory(growth, account)


def is_evictable(part: Replicated) -> bool:
    """Returns whether every member knows the commands that evict a part's bookkeeping."""
    return part.raft._format >= BOOKKEEPING_EVICTION_FORMAT


def kit_part[T: type[Any]](cls: T) -> T:
    """Makes a part reject undeclared fields. Raises `TypeError` unless each of its commands declares its cost."""
    for name, method in vars(cls).items():
        if isinstance(method, Command) and method.cost is None and method.home is not Timed:
            raise TypeError(f"{cls.__name__}.{name} must declare the memory that it needs; decorate it with @costs(…)")
    if "__raftify_burst_factor__" not in vars(cls):
        cls.__raftify_burst_factor__ = lambda part, quota: BURST_FACTOR
    declared_fields_only(cls)
    return cls
