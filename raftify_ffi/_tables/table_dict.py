"""`TableDict`: a table as a real `dict`, for the fields of public parts that were dicts in earlier releases.

A mapping with the methods of a dict would not do: `json`, msgspec and other C code read a dict's storage directly. So
the first access from an application unpacks the table, and from then on every write goes to both. The library itself
uses only the table.
"""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, ValuesView
from types import MappingProxyType
from typing import Any, NoReturn

from .._context.restored_fields import is_lost
from .._formats import ORDERED_TABLE_FORMAT
from .._values.types.table_types import TableBacked, UnpackedTable


class TableDict(UnpackedTable):
    """A dict that passes writes to its table, which then updates the dict. Copies and pickles are plain dicts.

    Like a table, it may change during iteration.
    """

    #: Returns None once the table has been replaced in its field. This is then an independent dict.
    table: Callable[[], Any] = staticmethod(lambda: None)

    def __setitem__(self, key: Any, value: Any) -> None:
        if (table := self.table()) is None:
            super().__setitem__(key, value)
        else:
            table.set_from_dict(key, value)

    def __delitem__(self, key: Any) -> None:
        if (table := self.table()) is None or key not in self:
            super().__delitem__(key)
        else:
            del table[key]

    def clear(self) -> None:
        if (table := self.table()) is not None:
            table.clear()
        super().clear()

    def update(self, /, *entries: Any, **named: Any) -> None:
        for key, value in dict(*entries, **named).items():
            self[key] = value

    def __ior__(self, entries: Any) -> TableDict:  # type: ignore[misc]
        self.update(entries)
        return self

    def popitem(self) -> tuple[Any, Any]:
        key, value = super().popitem()
        super().__setitem__(key, value)  # `reversed` would find it too, but only after skipping all deleted entries
        del self[key]
        return key, value

    def pop(self, key: Any, /, *default: Any) -> Any:
        if key not in self:
            return super().pop(key, *default)
        value = self[key]
        del self[key]
        return value

    def setdefault(self, key: Any, default: Any = None, /) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    fromkeys = dict.fromkeys

    def __iter__(self) -> Iterator[Any]:
        return iter(list(super().__iter__()))

    def keys(self) -> Any:
        return _Keys(self)

    def values(self) -> Any:
        return _Values(self)

    def items(self) -> Any:
        return _Items(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)


class _View:
    """What the views of a dict have in addition to those of `collections.abc`."""

    _mapping: TableDict
    _of_dict: Callable[[Any], Any]

    def __reversed__(self) -> Iterator[Any]:
        entries: Iterator[Any] = reversed(self._of_dict(self._mapping))
        return entries

    def __repr__(self) -> str:
        return repr(self._of_dict(self._mapping))

    @property
    def mapping(self) -> MappingProxyType[Any, Any]:
        return MappingProxyType(self._mapping)


class _Keys(_View, KeysView[Any]):
    _of_dict = staticmethod(dict.keys)


class _Values(_View, ValuesView[Any]):
    _of_dict = staticmethod(dict.values)


class _Items(_View, ItemsView[Any, Any]):
    _of_dict = staticmethod(dict.items)


class _ReadOnly:
    """Stands in for the table of a dict that is computed from other fields."""

    def clear(self, *_: Any) -> NoReturn:
        raise TypeError("this dict is a read-only copy of a part's storage; change the part through its methods")

    set_from_dict = __delitem__ = clear


def read_only_dict(entries: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
    copied = TableDict(entries)
    copied.table = _ReadOnly
    return copied


class DictField:
    """The class attribute of a field that holds an `OrderedTable`, and that applications see as a dict.

    Commands in library format 3 get the table itself.
    """

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, part: Any, owner: type | None = None) -> Any:
        if part is None or self._name not in vars(part):
            raise AttributeError(self._name)
        value = vars(part)[self._name]
        if not hasattr(value, "as_dict"):
            return value
        if is_lost(part.raft, ORDERED_TABLE_FORMAT):
            value.detach_dict()  # the command's result must not depend on whether this node has unpacked the table
            return value
        return value.as_dict()

    def __set__(self, part: Any, value: Any) -> None:
        vars(part)[self._name] = value


def stored_attribute(owner: Any, name: str, *default: Any) -> Any:
    """Like `getattr`, but never unpacks a table."""
    value = getattr(owner, "__dict__", {}).get(name)
    return value if isinstance(value, TableBacked) else getattr(owner, name, *default)
