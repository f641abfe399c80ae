"""The recent changes of all dicts, which the nodes retain for the change feed.

A reader of the change feed must resume before the changes after its version are discarded, even if none of them concern
it. From format 2, a checkpoint follows each half of the retained history. It wakes the readers that would otherwise fall
behind: readers of a prefix, and of a dict that has no retained changes.
"""

from bisect import bisect_right
from typing import Final, NamedTuple, Protocol

from ..._capacity.ledger import text_size
from ..._classes.definition.costs import reserve_result
from ..._context.moment import Moment
from ..._formats import CHECKPOINT_FORMAT, HISTORY_TEXT_FORMAT
from .items import Items

#: The maximum number of retained changes, and the maximum total size of their keys and values.
_MAX_KEPT_CHANGES: Final = 10_000
_MAX_KEPT_BYTES: Final = 1 << 24
#: The limit on the number of changes pays for a dict's name of up to this size.
_FREE_NAME_BYTES: Final = 64
#: The memory of a retained change besides its key and value.
CHANGE_OVERHEAD_BYTES: Final = 350
#: The maximum number of changes and bytes in a reply. The changes of its last version may exceed these limits.
_MAX_REPLY_CHANGES: Final = 1000
MAX_REPLY_BYTES: Final = 1 << 20


class Change(NamedTuple):
    """A change of a key. `data` is None if the key was deleted or has expired."""

    name: str
    key: str
    data: bytes | None
    version: int

    @property
    def size(self) -> int:
        return len(self.key) + len(self.data or b"")


class Changes(NamedTuple):
    """Changes of one dict, and the version up to which the list is complete."""

    changes: list[Change]
    version: int

    @property
    def is_full(self) -> bool:
        """Whether the reply has reached a limit, so that there may be later changes."""
        return len(self.changes) >= _MAX_REPLY_CHANGES or sum(one.size for one in self.changes) >= MAX_REPLY_BYTES


class History(Protocol):
    """The public fields of `Dicts` that hold the history. Snapshots store them there, so they cannot become a part."""

    items: Items
    changes: dict[int, Change]
    oldest: int
    size: int
    versions: dict[str, tuple[int, int]]
    gone: int


def extra_size(name: str, key: str) -> int:
    """Returns the memory for a change that `Change.size` leaves out. The name of a deleted dict is in `versions` too."""
    return 2 * max(0, text_size(name) - _FREE_NAME_BYTES) + text_size(key) - len(key)


class Recorder:
    """Records the changes of one write. It keeps the running totals, which `Dicts` stores afterwards."""

    __slots__ = ("_format", "_history", "_moment", "checkpoint", "checkpoint_room", "extra_size", "oldest", "size")

    def __init__(self, history: History, moment: Moment, checkpoint: int, checkpoint_room: int, extra: int) -> None:
        self._history, self._moment, self._format = history, moment, moment._format
        self.oldest, self.size, self.extra_size = history.oldest, history.size, extra
        self.checkpoint, self.checkpoint_room = checkpoint, checkpoint_room

    def append(self, change: Change) -> None:
        """Records a change that has been made to the items, and discards the oldest ones that exceed the limits."""
        history, (name, key, _, version) = self._history, change
        changes, versions = history.changes, history.versions
        versions[name] = versions[name][0] if name in versions else history.gone, version
        number = self.oldest + len(changes)
        if number in changes:  # a partial write in an older format has left `oldest` behind
            self.extra_size -= extra_size(changes[number].name, changes[number].key)
        changes[number] = change
        self.size += (size := change.size)
        counts_extra = self._format >= HISTORY_TEXT_FORMAT
        if len(name) > _FREE_NAME_BYTES or not (name.isascii() and key.isascii()):
            self.extra_size += (extra := extra_size(name, key))
            size += extra if counts_extra else 0
        if self._format >= CHECKPOINT_FORMAT:
            # Each change also counts for its share of the limit on their number.
            self.checkpoint_room -= size + _MAX_KEPT_BYTES // _MAX_KEPT_CHANGES
            if self.checkpoint_room < 0:
                self._set_checkpoint(version)
        while (
            len(changes) > _MAX_KEPT_CHANGES or self.size + (self.extra_size if counts_extra else 0) > _MAX_KEPT_BYTES
        ):
            self._discard(self.oldest)

    def clear(self) -> None:
        """Discards all changes. The checkpoint wakes the readers that have missed some, so that they begin again."""
        changes = self._history.changes
        if not changes:
            return

        self._set_checkpoint(max(self.checkpoint, *(change.version for change in changes.values())))
        for number in sorted(changes):
            self._discard(number)
        self.size = self.extra_size = 0  # a partial write in an older format has left them too high or too low

    def _set_checkpoint(self, version: int) -> None:
        self.checkpoint, self.checkpoint_room = version, _MAX_KEPT_BYTES // 2
        self._moment._changes("newest", ...)
        self._moment._changes("newest_with_prefix", ...)

    def _discard(self, number: int) -> None:
        """Discards the oldest change, which has this number."""
        history, versions = self._history, self._history.versions
        old = history.changes.pop(number)
        self.oldest += 1
        self.size -= old.size
        if self.extra_size:
            self.extra_size -= extra_size(old.name, old.key)

        _, newest = versions.get(old.name, (0, 0))
        if newest > old.version or history.items.count(old.name):
            versions[old.name] = old.version, newest
        else:
            versions.pop(old.name, None)
            history.gone = old.version
            # Without a later checkpoint, `gone` is the version of every absent dict.
            self._moment._changes("newest", old.name if old.version <= self.checkpoint else ...)


def changes_after(
    changes: dict[int, Change], oldest: int, name: str, prefix: str, version: int, complete_to: int
) -> Changes:
    """Returns the changes after `version` of a dict's keys with this prefix, up to the limits of a reply."""
    found, size = list[Change](), 0
    numbers = range(oldest, oldest + len(changes))
    for number in numbers[bisect_right(numbers, version, key=lambda number: changes[number].version) :]:
        change = changes[number]
        if change.name != name or not change.key.startswith(prefix):
            continue
        if (len(found) >= _MAX_REPLY_CHANGES or size >= MAX_REPLY_BYTES) and change.version != found[-1].version:
            complete_to = found[-1].version
            break
        found.append(change)
        size += change.size
    reserve_result("the changes", len(found), size + len(found) * text_size(name))
    return Changes(found, complete_to)


def newest_up_to(changes: dict[int, Change], oldest: int, limit: float) -> int:
    """Returns the highest version up to `limit` of the changes of all dicts, or 0."""
    numbers = range(oldest, oldest + len(changes))
    count = bisect_right(numbers, limit, key=lambda number: changes[number].version)
    return changes[numbers[count - 1]].version if count else 0


def newest_after(changes: dict[int, Change], name: str, prefix: str, checkpoint: int) -> int:
    """Returns the version of the newest change of a dict's keys with this prefix, or `checkpoint` if that is later."""
    for change in reversed(changes.values()):
        if change.version <= checkpoint:
            break
        if change.name == name and change.key.startswith(prefix):
            return change.version
    return checkpoint
