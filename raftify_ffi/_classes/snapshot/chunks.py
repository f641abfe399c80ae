"""Captures a field of a state, and encodes it as rows of MessagePack `bin 32` values (S30, snapshot pauses).

Capturing copies immutable items by reference, and mutable ones into columns. Encoding and the read-back check come
later, while commands continue. Every step handles at most one batch, which is limited in objects and in bytes. A value
that exceeds a batch is taken apart along its declared type.

A container is split into several rows wherever the loader can join them. Any other large value becomes one long row,
which is encoded twice, to measure it and to write it, so that it is never in memory as a whole.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from msgspec import msgpack

from ..._formats import SPLIT_VALUE_FORMAT
from ..._util.collector import untracked, untracked_chunks
from ..._values.codec.shapes import Items, Record, Shape
from ..._values.types.annotations import analyze_type
from ..._values.widening.converters import unchanged
from ..definition.layout import Field
from .columns import Build, Columns, TooLarge
from .framing import ROW, row
from .hooks import check_hook, has_hook
from .parts import PartValues, nested, owners, value_of
from .read_back import ReadBack

#: The limits of a batch: its objects, and the total length of its strings and bytes.
BATCH_OBJECTS: Final = 4096
BATCH_BYTES: Final = 1 << 18
#: The limit for types that are encoded or compared in Python.
_SLOW_BATCH_OBJECTS: Final = 1024
_FIRST_BATCH_ITEMS: Final = 256
#: Longer rows are not buffered, and no chunk is longer.
MAX_CHUNK_BYTES: Final = 1 << 20
#: The number of immutable items that one step copies by reference.
_REFERENCES_PER_STEP: Final = 1 << 13

#: The length of a MessagePack header by its first byte, if it is not 1.
_HEADER_BYTES: Final = {0xC4: 2, 0xC5: 3, 0xC6: 5, 0xD9: 2, 0xDA: 3, 0xDB: 5, 0xDC: 3, 0xDD: 5, 0xDE: 3, 0xDF: 5}
_TEXT_SHAPES: Final = {str: Shape(analyze_type(str)), bytes: Shape(analyze_type(bytes))}

#: A piece of a row: bytes, or a function that encodes captured values in steps. Its argument turns the read-back check
#: on. Empty bytes mark the end of a step, here and in the chunks of a job.
_Segment = bytes | Callable[[bool], Iterable[bytes]]
#: The chunks of some captured rows, encoded on demand.
Job = Iterable[bytes]
#: The items of a container: its keys and values if it is a dict, otherwise only its values.
_Source = Sequence[Iterable[Any]]


def capture(read_back: ReadBack, field: Field, state: Any, *, with_packed_rows: bool = True) -> Iterator[Job]:
    """Captures a field, in one step for each job. The state must not change until this iterator is exhausted.

    A mere check needs no packed rows, because their table has validated them.
    """
    interface = read_back.interface
    later = _Writer(read_back, field, None)
    prefix = (b"\x92" + msgpack.encode(field.name),)
    levels = field.depth + (field.own.container is not None)
    rows = partial(later.rows, field.shape, prefix=prefix, levels=levels)
    if field.is_packed and not with_packed_rows:
        return _empty_tables(field, state, rows)
    if read_back.is_initial and field.is_packed and (table := field.table) is not None and table.has_times:
        return _converted(field, state, rows, table.without_zones)
    if field.converted:
        return _converted(field, state, rows)
    value = value_of(interface.cls.__name__, field, state.__dict__, field.above)
    return _Writer(read_back, field, later).rows(field.shape, value, prefix, levels)


def _empty_tables(field: Field, state: Any, rows: Callable[[Any], Iterator[Job]]) -> Iterator[Job]:
    assert field.table is not None
    for keys, owner in owners(state, field.above):
        if owner is not None:
            field.table.save(owner.__dict__.get(field.attribute), is_packed=True)  # raises unless it is a table
        yield chunks_of(rows(nested(keys, {})))


def _converted(
    field: Field, state: Any, rows: Callable[[Any], Iterator[Job]], convert: Callable[[Any], Any] = unchanged
) -> Iterator[Job]:
    """Captures a field that is held in another form. An empty container, or dict of parts, still gets a row."""
    for keys, owner in owners(state, field.above):
        if owner is None:
            yield chunks_of(rows(nested(keys, {})))
        else:
            yield from _converted_in(field, owner, keys, rows, convert)


def _converted_in(
    field: Field, owner: Any, keys: tuple[Any, ...], rows: Callable[[Any], Iterator[Job]], convert: Callable[[Any], Any]
) -> Iterator[Job]:
    is_empty = True

    def encoded(pieces: Iterable[Any]) -> Iterator[bytes]:
        nonlocal is_empty
        for piece in pieces:
            if piece or field.own.container is None:
                is_empty = False
                yield from chunks_of(rows(nested(keys, convert(piece))))
            yield b""

    def empty_row() -> Iterator[bytes]:
        if is_empty and field.own.container is not None:
            yield from chunks_of(rows(nested(keys, field.own.container())))

    if field.table is None:
        yield from map(encoded, owner._save_field(field.attribute))
    else:
        yield encoded(field.table.save(owner.__dict__.get(field.attribute), field.is_packed))
    yield empty_row()


def chunks_of(jobs: Iterable[Job]) -> Iterator[bytes]:
    for job in jobs:
        yield from job
        yield b""


class _Writer:
    """Captures the values of one field. `later` is the writer for immutable values, which need no attention until they
    are encoded. It is None in that writer itself.
    """

    def __init__(self, read_back: ReadBack, field: Field, later: _Writer | None) -> None:
        self._read_back = read_back
        self._field = field
        self._later = later

    def rows(self, shape: Shape, value: Any, prefix: tuple[_Segment, ...], levels: int) -> Iterator[Job]:
        """Captures a value as rows that start with `prefix`. The loader joins `levels` nested levels of containers."""
        items = _items(shape, value) if levels else None
        if items is None or not items.joinable or not len(value):
            segments = deque(prefix)
            for segment in self._segments(shape, value):
                segments.append(segment)
                yield ()
            yield _row(segments)
        elif items.fixed and self._later is not None:
            for source in _slices(value):
                yield chunks_of(self._later._item_rows(items, source, prefix, levels))
        else:
            yield from self._item_rows(items, _source(value), prefix, levels)

    def _item_rows(self, items: Items, source: _Source, prefix: tuple[_Segment, ...], levels: int) -> Iterator[Job]:
        is_map = items.key is not None
        for count, segment, large in self._batches(items, source):
            if not large:
                yield _row(deque((*prefix, _header(is_map, count), segment))) if count else ()
            elif items.key is None:
                yield from self.rows(items.value, large[0], (*prefix, _header(False, 1)), 0)
            else:
                # From library format 2 on, the loader joins the values of a repeated key. It must recognize the key.
                joins = self._read_back.interface.format >= SPLIT_VALUE_FORMAT and not (
                    items.key.kind.nans or items.key.kind.records
                )
                below = (*prefix, _header(True, 1), *self._segments(items.key, large[0]))
                yield from self.rows(items.value, large[1], below, max(levels - 1, joins))

    def _segments(self, shape: Shape, value: Any) -> Iterator[_Segment]:
        """Captures a value of any size."""
        later = self._later
        if shape.kind.fixed and later is not None:
            yield lambda check: _encoded(later._segments(shape, value), check)
        elif (copy := _copy(shape, [(value,)])) is not None:
            columns, (build,) = copy
            yield self._segment(columns, lambda check: self._encode(shape, build()[0], check))
        elif (items := _items(shape, value)) is not None:
            yield _header(items.key is not None, len(value))
            if items.fixed and later is not None:
                for source in _slices(value):
                    yield partial(later._encoded_items, items, source)
            else:
                yield from self._item_segments(items, _source(value))
        elif (record := self._record(shape, value)) is not None and not (
            has_hook(value) and self._read_back.is_initial
        ):
            if has_hook(value):
                steps = partial(check_hook, self._read_back, self._field, self, shape, value)
                yield from steps() if later is not None else (lambda check: steps() if check else (),)
            yield _header(record.is_map, len(record.fields))
            for name, inner, item in record.fields:
                yield name
                yield from self._segments(inner, item)
        elif shape.is_text(value):
            yield partial(self._encoded_text, value)
        else:
            yield self._encode(shape, value, True)

    def parts(self, shape: Shape, value: Any) -> Items | Record | None:
        return None if _copy(shape, [(value,)]) else _items(shape, value) or self._record(shape, value)

    def _record(self, shape: Shape, value: Any) -> Record | None:
        return shape.record(value, self._read_back.keeps_models)

    def restored_batches(self, items: Items, container: Any) -> Iterator[tuple[Any, list[Any]]]:
        if items.fixed:
            yield from ((one[0] if items.key is None else zip(*one), []) for one in _slices(container))
            return
        for count, segment, large in self._batches(items, _source(container)):
            data = b"".join(_encoded((_header(items.key is not None, count), segment), False))
            yield items.batch.codec.restore(data), large

    def _item_segments(self, items: Items, source: _Source) -> Iterator[_Segment]:
        for _, segment, large in self._batches(items, source):
            yield segment
            for shape, value in zip(filter(None, (items.key, items.value)), large):
                yield from self._segments(shape, value)

    def _encoded_items(self, items: Items, source: _Source, check: bool) -> Iterator[bytes]:
        return _encoded(self._item_segments(items, source), check)

    def _batches(self, items: Items, source: _Source) -> Iterator[tuple[int, _Segment, list[Any]]]:
        """Divides items into batches. Each step yields the length and segment of a batch, or the key and value of an
        item that exceeds a batch, or nothing.
        """
        iterators, count = list(map(iter, source)), _FIRST_BATCH_ITEMS
        halves: list[list[Sequence[Any]]] = []
        while True:
            batch = halves.pop() if halves else [untracked(islice(one, count)) for one in iterators]
            length = len(batch[0])
            if not length:
                return
            if (copy := _copy(items.batch, batch)) is not None:
                columns, builds = copy
                count = max(1, int(0.9 * length / columns.load))
                yield length, self._segment(columns, partial(self._encode_batch, items.batch, builds)), []
            elif length == 1:
                yield 0, b"", [one[0] for one in batch]
            else:
                count = length // 2
                halves += [one[count:] for one in batch], [one[:count] for one in batch]
                yield 0, b"", []

    def _segment(self, columns: Columns, encode: Callable[[bool], bytes]) -> _Segment:
        """Postpones the encoding, unless the copy refers to objects that a command could change."""
        return (lambda check: (encode(check),)) if columns.is_complete or self._later is None else encode(True)

    def _encode_batch(self, shape: Shape, builds: list[Build], check: bool) -> bytes:
        batch = dict(zip(builds[0](), builds[1]())) if len(builds) == 2 else list(builds[0]())
        return _without_header(self._encode(shape, batch, check))

    def _encoded_text(self, text: str | bytes, check: bool) -> Iterator[bytes]:
        def pieces(check: bool) -> Iterator[bytes]:
            for at in range(0, len(text), BATCH_BYTES):
                yield _without_header(self._encode(_TEXT_SHAPES[type(text)], text[at : at + BATCH_BYTES], check))

        size = len(text)
        if isinstance(text, str) and not text.isascii():
            size = 0
            for piece in pieces(False):
                size += len(piece)
                yield b""
        yield (b"\xdb" if isinstance(text, str) else b"\xc6") + size.to_bytes(4, "big")
        yield from pieces(check)

    def _encode(self, shape: Shape, value: Any, check: bool) -> bytes:
        return self._read_back.encode(self._field, shape, value, check)


def _copy(shape: Shape, batch: Sequence[Sequence[Any]]) -> tuple[Columns, list[Build]] | None:
    """Copies a batch, or returns None if it is too large."""
    kind = shape.kind
    is_slow = kind.hooks or kind.dates or kind.sets or kind.unassigned or shape.exact_models.is_needed
    columns = Columns(_SLOW_BATCH_OBJECTS if is_slow else BATCH_OBJECTS, BATCH_BYTES)
    try:
        return columns, [columns.copy(values) for values in batch]
    except TooLarge, RecursionError:
        return None


def _items(shape: Shape, value: Any) -> Items | None:
    cls = dict if type(value) is PartValues else type(value)
    return shape.items(cls, len(value)) if cls in (dict, list, tuple, set, frozenset) else None


def _source(container: Any) -> _Source:
    return (container, container.values()) if type(container) in (dict, PartValues) else (container,)


def _slices(container: Any) -> Iterator[_Source]:
    """Yields a shallow copy in slices, each of which is freed once it has been encoded."""
    return zip(*(untracked_chunks(one, len(container), _REFERENCES_PER_STEP) for one in _source(container)))


def _header(is_map: bool, length: int) -> bytes:
    if length < 1 << 4:
        return bytes([(0x80 if is_map else 0x90) | length])
    if length < 1 << 16:
        return (b"\xde" if is_map else b"\xdc") + length.to_bytes(2, "big")
    return (b"\xdf" if is_map else b"\xdd") + length.to_bytes(4, "big")


def _without_header(data: bytes) -> bytes:
    return data[_HEADER_BYTES.get(data[0], 1) :]


def _encoded(segments: Iterable[_Segment], check: bool) -> Iterator[bytes]:
    for segment in segments:
        yield from (segment,) if isinstance(segment, bytes) else segment(check)


def _row(segments: deque[_Segment]) -> Iterator[bytes]:
    """Encodes one row, and frees its segments one at a time."""
    pieces, size = [], 0
    for piece in _encoded(segments, True):
        pieces.append(piece)
        size += len(piece)
        if size + 5 > MAX_CHUNK_BYTES:
            break
        yield b""
    else:
        yield row(b"".join(pieces))
        return
    pieces.clear()
    size = 0
    for piece in _encoded(segments, False):
        size += len(piece)
        yield b""
    if size >= 1 << 32:
        raise ValueError("a value in the state exceeds 4 GiB; store its contents in a dict, list or set field instead")
    yield ROW + size.to_bytes(4, "big")
    for piece in _encoded((segments.popleft() for _ in range(len(segments))), True):
        size -= len(piece)
        for at in range(0, len(piece) or 1, MAX_CHUNK_BYTES):
            yield piece[at : at + MAX_CHUNK_BYTES]
    if size:
        raise ValueError("an immutable value changed during the snapshot; do not modify frozen objects")
