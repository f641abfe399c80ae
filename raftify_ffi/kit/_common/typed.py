"""Typed values, as in `shared.dict("users", User)`.

A typed value is converted to JSON-like data first, and stored like any other value. So the CLI and untyped handles can
read it, and a type can gain optional fields while older values remain. A writer keeps the fields that its type does
not declare (`unknown_fields.py`).
"""

import copy
import functools
import reprlib
from collections.abc import Iterable
from datetime import datetime, time
from itertools import chain
from typing import Any, Final, Self

import msgspec
import msgspec.inspect

from ..._errors import InvalidArgument, Refused
from ..._util.models import MODEL_KEY, generic_origin, is_model, model_tag
from ..._values.codec.compare import field_names, identical, loss
from ..._values.codec.renaming import Renaming
from ..._values.codec.validation import contents
from ..._values.codec.zones import EXACT_TIMES, decode_if_zoned
from ..._values.constraints.check import ConstraintCheck
from ..._values.types.renamed_types import as_stored
from ..._values.types.stored_as import reject_misplaced_marker
from ..._values.types.type_info import all_types, reject_crashing_unions
from .declared_fields import encode_fields
from .errors import WrongType
from .model_form import ModelForm
from .unknown_fields import FieldWouldBeLost, has_records, has_unknown_fields, with_sorted_sets, with_unknown_fields
from .values import BINARY_TYPES, value_of, written, written_with_zones

#: By the class that a value is read back as: the classes that it may be written as. Type checkers accept these for
#: `float`, `bytes`, `Sequence` and `AbstractSet`.
_ACCEPTED_CLASSES: Final[dict[type, tuple[type, ...]]] = {
    float: (float, int),
    bytes: BINARY_TYPES,
    list: (list, tuple),
    set: (set, frozenset),
}
_TIME_TYPES: Final = (msgspec.inspect.DateTimeType, msgspec.inspect.TimeType)
#: A type that has these values has no bounds, step or list of allowed values.
_SAMPLE_INTEGERS: Final = (-(1 << 63), 1, (1 << 64) - 1)
_CONVERSION_ERRORS: Final = (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)


class ValueCodec[V = Any]:
    """Encodes and decodes values without a declared type. `where` names the value in errors."""

    #: Whether a stored value can have fields that the type does not declare.
    has_records = False
    #: The encoded `DeclaredFields`, if they can describe those records.
    declared_fields: bytes | None = None

    def for_outbox(self) -> Self:
        """Returns a codec that writes like a datastore's rows: it keeps time zones, and checks every constraint."""
        return self

    def check_integers(self, where: str) -> None:
        """Raises `InvalidArgument` unless every integer is a valid value. The cluster does not know the type, so it
        cannot check a value that it computes."""

    def encode(self, where: str, value: V) -> bytes:
        """Raises `InvalidArgument` for a value that would not be read back as it is."""
        return written(where, value)

    def encode_canonical(self, where: str, value: V) -> bytes:
        """Like `encode`, but the order of a set is the same in every process."""
        return self.encode(where, value)

    def merge(self, where: str, stored: bytes, data: bytes) -> bytes:
        """Returns `data` with the fields of `stored` that the type does not declare, or raises `Refused`."""
        return data

    def decode(self, where: str, data: bytes) -> V:
        """Raises `WrongType` if the stored value does not have the declared type."""
        return value_of(data)  # type: ignore[no-any-return]


class _TypedCodec[V = Any](ValueCodec[V]):
    def __init__(self, annotation: Any, info: msgspec.inspect.Type) -> None:
        self._annotation = annotation
        self._name = _name_of(annotation)
        reject_misplaced_marker(annotation)
        self._type = as_stored(info)
        self._renaming = Renaming(self._type)
        self.has_records = has_records(self._type)
        self.declared_fields = encode_fields(self._type)
        self._has_times = any(isinstance(one, _TIME_TYPES) for one in all_types(info))
        self._keeps_zones = False
        self._constraints: ConstraintCheck | None = None

    def for_outbox(self) -> Self:
        codec = copy.copy(self)
        codec._keeps_zones = self._has_times
        codec._constraints = ConstraintCheck.of("value", self._annotation)
        return codec

    def check_integers(self, where: str) -> None:
        try:
            for number in _SAMPLE_INTEGERS:
                if type(self._convert(msgspec.msgpack.encode(number))) not in (int, float):
                    raise TypeError
        except _CONVERSION_ERRORS:
            raise InvalidArgument(
                f"{where}: not every integer is a valid {self._name}; use a transaction, or a dict of type int"
            ) from None

    def encode(self, where: str, value: V) -> bytes:
        try:
            zoned_times = _count_zoned_times(value) if self._keeps_zones else 0
            data = self._write_zoned(where, value) if zoned_times else self._write(where, value)
            data = self._renaming.to_stored(data)
            decoded = self._convert(data)
            if zoned_times and _count_zoned_times(decoded) < zoned_times:
                raise TypeError("a time that is the key of a dict would lose its zone; convert it to UTC")
            if not identical(value, decoded):
                _check_classes(value, decoded)
                if lost := loss(value, decoded):
                    raise TypeError(f"it contains {lost}")
        except InvalidArgument:
            raise
        except _CONVERSION_ERRORS as error:
            raise InvalidArgument(f"{where}: {reprlib.repr(value)} is not a valid {self._name}: {error}") from None

        if self._constraints is not None and (problem := self._constraints.problem(value)):
            raise InvalidArgument(f"{where}: the value is not a valid {self._name}: {problem}")
        return data

    def _write(self, where: str, value: V) -> bytes:
        plain = self._to_plain(value, BINARY_TYPES)
        return written(where, bytes(plain) if type(plain) is bytearray else plain)

    def _write_zoned(self, where: str, value: V) -> bytes:
        return written_with_zones(where, self._to_plain(value, (*BINARY_TYPES, datetime, time)))

    def encode_canonical(self, where: str, value: V) -> bytes:
        return written(where, with_sorted_sets(self._type, value_of(self.encode(where, value))))

    def merge(self, where: str, stored: bytes, data: bytes) -> bytes:
        plain = value_of(stored)
        if not has_unknown_fields(self._type, plain):
            return data
        try:
            return msgspec.msgpack.encode(with_unknown_fields(self._type, plain, value_of(data)))
        except FieldWouldBeLost as error:
            raise Refused(
                f"{where}: this write could lose {error}; add that field to the type, or drop it by deleting the "
                "key and setting it again in one transaction",
                code="unknown_field",
                committed=False,
            )._from_kit() from None

    def decode(self, where: str, data: bytes) -> V:
        try:
            return self._convert(data)
        except _CONVERSION_ERRORS as error:
            raise WrongType(
                f"{where}: the stored value is not a valid {self._name}: {error}; read it with a handle that has no "
                "type, then correct or delete it"
            ) from None

    def _convert(self, data: bytes) -> V:
        data = self._renaming.to_declared(data)
        zoned = decode_if_zoned(data, is_trusted=False) if self._has_times else None
        return self._from_plain(value_of(data) if zoned is None else zoned)

    def _to_plain(self, value: V, builtin_types: tuple[type, ...]) -> Any:
        return msgspec.to_builtins(value, builtin_types=builtin_types, str_keys=True)

    def _from_plain(self, plain: Any) -> V:
        value: V = msgspec.convert(plain, self._annotation, builtin_types=BINARY_TYPES, str_keys=True)
        return value


class _ModelCodec[V = Any](_TypedCodec[V]):
    """For a type that msgspec lacks, such as a model. Only a writer checks constraints, so tightening one hides no value."""

    def __init__(self, annotation: Any) -> None:
        self._form = ModelForm(annotation, _fits)
        super().__init__(annotation, self._form.info)
        self._constraints = ConstraintCheck.of("value", annotation)

    def _to_plain(self, value: V, builtin_types: tuple[type, ...]) -> Any:
        return self._form.to_plain(value, builtin_types=builtin_types)

    def _from_plain(self, plain: Any) -> V:
        value: V = self._form.from_plain(plain)
        return value


def _count_zoned_times(value: Any) -> int:
    """Counts the times that text with a UTC offset would change."""
    return sum(sum(map(EXACT_TIMES.applies_to, found)) for kind, found in contents(value) if kind in (datetime, time))


def _fits(annotation: Any, value: Any) -> bool:
    try:
        _ModelCodec(annotation).encode("default", value)
    except InvalidArgument:
        return False
    return True


_UNTYPED: Final = ValueCodec[Any]()


def _check_classes(value: Any, decoded: Any) -> None:
    """Raises `TypeError` if decoding has converted any part of the value, such as a string to a date."""
    cls = type(decoded)
    if not issubclass(type(value), _ACCEPTED_CLASSES.get(cls, cls)) and not isinstance(value, generic_origin(cls)):
        raise TypeError(f"the {type(value).__name__} {reprlib.repr(value)} would be read back as {cls.__name__}")
    pairs: Iterable[tuple[Any, Any]] = ()
    if (names := field_names(cls)) is not None:
        pairs = ((getattr(value, name, None), getattr(decoded, name, None)) for name in names)
    elif cls is dict and len(value) == len(decoded):
        pairs = chain(zip(value, decoded), zip(value.values(), decoded.values()))
    elif cls is set or cls is frozenset:
        # A member can differ from its copy without a conversion, as a time in a repeated hour does.
        copies, classes = {one: one for one in decoded}, set(map(type, decoded))
        pairs = ((one, copies.get(one, one if type(one) in classes else next(iter(decoded)))) for one in value)
    elif isinstance(decoded, (list, tuple)):
        pairs = zip(value, decoded)
    for pair in pairs:
        _check_classes(*pair)


def _name_of(annotation: Any) -> str:
    is_class = isinstance(annotation, type) and not hasattr(annotation, "__origin__")
    return annotation.__name__ if is_class else str(annotation)


class _UnsupportedType(Exception):
    """Its message says what to declare instead."""


@functools.lru_cache(maxsize=256, typed=True)
def _typed(annotation: Any) -> ValueCodec[Any]:
    reject_crashing_unions(annotation)
    try:
        msgspec.json.schema(annotation)  # unlike a decoder, this rejects classes that msgspec cannot convert
        return _TypedCodec(annotation, msgspec.inspect.type_info(annotation))
    except TypeError:
        pass

    try:
        return _ModelCodec(annotation)
    except (TypeError, NameError) as error:
        raise _UnsupportedType(error) from None


def value_codec(where: str, annotation: Any) -> ValueCodec[Any]:
    """Returns the codec for a type, or for untyped values if it is None. Raises `InvalidArgument` for an unsupported
    type.
    """
    if annotation is None or annotation is Any:
        return _UNTYPED
    try:
        return _typed(annotation)
    except _UnsupportedType as error:
        raise InvalidArgument(f"{where}: {_name_of(annotation)} is not supported as a value type: {error}") from None
    except TypeError, NameError, AttributeError:
        raise InvalidArgument(
            f"{where}: {_name_of(annotation)} is not supported as a value type; use a dataclass, pydantic model, "
            "msgspec.Struct, NamedTuple, TypedDict or built-in type, whose annotations are such types too and are "
            "defined at runtime"
        ) from None


def timer_value(where: str, value: Any) -> bytes:
    """Encodes the value of a timer, which does not know the type of its queue. A record is encoded as its own class."""
    cls: Any = type(value)
    if field_names(cls) is None:
        return written(where, value)

    data = value_codec(where, cls).encode_canonical(where, value)
    if not is_model(cls):
        return data
    return written(where, {MODEL_KEY: model_tag(cls), **value_of(data)})  # the queue may have a union of models
