"""Converts between stored values and JSON, by their type and without a loss (docs/reference/table-command.md).

A value has its ordinary JSON form wherever its type makes that unambiguous. In a union, a value that would be read as
another member is wrapped in an object that names its own, such as `{"$float": "NaN"}` for `float | str`.
"""

import difflib
import functools
import re
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

from msgspec import Raw, msgpack

from ..._util.models import UNSET_KEY
from ..._util.wrapped_values import SECRET_NAMES, URL_NAMES
from ..codec.model_marks import DEFAULTS_KEY, GENERIC_KEY
from ..types.json_type import MAX_DEPTH
from ..types.stored_types import NONE, RECORD, VALUES, VARIABLE_TUPLE, Member, type_text
from ..types.type_text import WRAPPED_TYPES
from .json_scalars import TEXT_FORMS, Choices, DecimalNumber, Float, Int, MemberForm, WholeNumber
from .json_text import InvalidValue, UnknownField, add_step, at, quoted
from .json_wrapped import Secret, Url, has_secrets
from .untyped import OMITTED, decode_untyped

_encode: Final = msgpack.Encoder().encode

_SETS: Final = ("set", "frozenset")
_ARRAYS: Final = ("list", "tuple", VARIABLE_TUPLE, *_SETS)
_INT_TEXT: Final = re.compile(r"0|-?[1-9][0-9]{0,4000}")
_MAX_TYPE_CHARACTERS: Final = 200

#: Gets a name such as `User.nick` for a field that the type lacks. Returns whether to leave it out, instead of failing.
SkipsField = Callable[[str], bool]


class JsonForm:
    """The JSON form of one type. Use `json_form` to create one."""

    def __init__(
        self, name: str, members: list[MemberForm], *, has_large_ints: bool = False, has_secrets: bool = False
    ) -> None:
        """Of the members that read a value, the first gets it."""
        self._name = name if len(name) <= _MAX_TYPE_CHARACTERS else name[:_MAX_TYPE_CHARACTERS] + "…"
        self._members = members
        self._quoted = _kind_of_json if has_secrets else quoted
        #: The stored types that JSON has as they are.
        self._plain_types = {type(None), bool, int} if has_large_ints or has_secrets else {type(None), bool, int, str}

        is_union = sum(one is not _NONE for one in members) > 1
        self._wrappers = {one.wrapper for one in members if is_union and one.wrapper}

    def to_json(self, data: bytes) -> Any:
        return self.show(decode_untyped(data))

    def from_json(self, value: Any) -> bytes:
        """Raises `InvalidValue`. A record may lack fields, because only the leader knows today's defaults."""
        return _encode(self.store(value))

    def show(self, stored: Any) -> Any:
        if type(stored) in self._plain_types:
            return stored

        for member in self._members:
            if member.holds(stored):
                value = member.show(stored)
                is_clear = not self._wrappers or (not self._is_wrapped(value) and self._reader_of(value) is member)
                return value if is_clear else {member.wrapper: value}
        return show_untyped(stored)

    def store(self, value: Any) -> Any:
        members = self._members
        if self._wrappers and self._is_wrapped(value):
            [(wrapper, value)] = value.items()
            members = [one for one in members if one.wrapper == wrapper]

        for member in members:
            if member.reads(value):
                return member.store(value)
        raise InvalidValue(f"expected {self._name}, got {self._quoted(value)}")

    def reads(self, value: Any) -> bool:
        """Whether the type takes JSON of this shape. Its contents may still be invalid."""
        return self._is_wrapped(value) or self._reader_of(value) is not None

    def _is_wrapped(self, value: Any) -> bool:
        return type(value) is dict and len(value) == 1 and not self._wrappers.isdisjoint(value)

    def _reader_of(self, value: Any) -> MemberForm | None:
        for member in self._members:
            if member.reads(value):
                return member
        return None


def _kind_of_json(value: Any) -> str:
    """Describes a value that may contain a secret."""
    kinds: dict[type, str] = {dict: "an object", list: "an array", str: "a string"}
    return kinds.get(type(value), "another value")


def show_untyped(stored: Any) -> Any:
    """Shows a value whose type is unknown, or is not the declared one, as that of a model's default may be."""
    if isinstance(stored, (list, tuple)):
        return list(map(show_untyped, stored))
    if isinstance(stored, dict) and all(isinstance(key, str) for key in stored):
        return {key: show_untyped(value) for key, value in stored.items()}
    if isinstance(stored, dict):
        return list(map(show_untyped, stored.items()))
    return next((one.show(stored) for one in (_FLOAT, *TEXT_FORMS.values()) if one.holds(stored)), stored)


# ---- containers ------------------------------------------------------------------------------------------------------


class _List(MemberForm):
    def __init__(self, item: JsonForm) -> None:
        self._item = item

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, (list, tuple))

    def show(self, stored: Any) -> list[Any]:
        return list(map(self._item.show, stored))

    def reads(self, value: Any) -> bool:
        return isinstance(value, list)

    def store(self, value: list[Any]) -> list[Any]:
        return [at(number, self._item.store, item) for number, item in enumerate(value)]


class _Set(_List):
    def store(self, value: list[Any]) -> list[Any]:
        return list(map(Raw, sorted(set(map(_encode, super().store(value))))))


class _Tuple(MemberForm):
    def __init__(self, items: list[JsonForm]) -> None:
        self._items = items

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, (list, tuple)) and len(stored) == len(self._items)

    def show(self, stored: Any) -> list[Any]:
        return [form.show(item) for form, item in zip(self._items, stored)]

    def reads(self, value: Any) -> bool:
        return isinstance(value, list)

    def store(self, value: list[Any]) -> list[Any]:
        if len(value) != len(self._items):
            raise InvalidValue(f"expected an array of length {len(self._items)}, got one of length {len(value)}")
        return [at(number, form.store, item) for number, (form, item) in enumerate(zip(self._items, value))]


class _Dict(MemberForm):
    wrapper = "$dict"

    def __init__(self, key: JsonForm, value: JsonForm) -> None:
        self._key, self._value = key, value

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, dict)

    @staticmethod
    def _map_of(pairs: Iterable[Iterable[Any]]) -> Raw:
        """Encodes the keys first, because they need not be hashable."""
        entries: dict[bytes, bytes] = {}
        for number, (key, value) in enumerate(pairs, 1):
            entries[_encode(key)] = _encode(value)
            if len(entries) < number:
                raise InvalidValue(f"key number {number} equals an earlier one; remove one of them")

        size = len(entries)
        if size < 1 << 4:
            header = bytes([0x80 | size])
        else:
            header = b"\xde" + size.to_bytes(2, "big") if size < 1 << 16 else b"\xdf" + size.to_bytes(4, "big")
        return Raw(header + b"".join(key + value for key, value in entries.items()))


class _DictAsObject(_Dict):
    """A dict whose keys are all strings in JSON."""

    def show(self, stored: dict[Any, Any]) -> dict[str, Any]:
        return {str(self._key.show(key)): self._value.show(value) for key, value in stored.items()}

    def reads(self, value: Any) -> bool:
        return isinstance(value, dict)

    def store(self, value: dict[str, Any]) -> Raw:
        pairs = [(at(key, self._store_key, key), at(key, self._value.store, item)) for key, item in value.items()]
        return self._map_of(pairs)

    def _store_key(self, key: str) -> Any:
        return self._key.store(key)


class _DictWithIntKeys(_DictAsObject):
    def _store_key(self, key: str) -> Any:
        return self._key.store(int(key) if _INT_TEXT.fullmatch(key) else key)


class _DictAsPairs(_Dict):
    def __init__(self, key: JsonForm, value: JsonForm) -> None:
        self._pairs = _List(JsonForm("[key, value]", [_Tuple([key, value])]))

    def show(self, stored: dict[Any, Any]) -> list[Any]:
        return self._pairs.show(stored.items())

    def reads(self, value: Any) -> bool:
        return isinstance(value, list) or value == {}

    def store(self, value: Any) -> Raw:
        return self._map_of(self._pairs.store(value))


def _dict_form(key: list[Member], value: list[Member], skips: SkipsField | None) -> _Dict:
    kinds = {one.kind for one in key if one.kind != VALUES}
    kinds |= {type(choice).__name__ for one in key for choice in one.values}

    cls: type[_Dict] = _DictAsPairs
    kinds = {WRAPPED_TYPES[kind].__name__ if kind in WRAPPED_TYPES else kind for kind in kinds}
    if kinds <= TEXT_FORMS.keys() - {"bytes"}:
        cls = _DictAsObject
    elif kinds == {"int"}:
        cls = _DictWithIntKeys
    return cls(json_form(key, skips), json_form(value, skips))


# ---- records ---------------------------------------------------------------------------------------------------------


class _Record(MemberForm):
    """A record is an object in JSON, even if it is stored as an array. It keeps the order of its fields."""

    def __init__(self, member: Member, skips: SkipsField | None, *, needs_tag: bool) -> None:
        self.wrapper = "$tuple" if member.is_array else "$record"
        self._is_array, self._is_model = member.is_array, member.is_model
        self._tag, self._needs_tag = member.tag, needs_tag
        self._class_name, self._skips = member.class_name, skips

        self._fields = {one.name: json_form(one.type, skips) for one in member.fields}
        self._defaults = {one.name: one.default for one in member.fields if one.default is not None}
        #: The names of an array's items.
        self._names = list(self._fields) if member.tag is None else [member.tag[0], *self._fields]

    def holds(self, stored: Any) -> bool:
        if self._is_array:
            return isinstance(stored, (list, tuple)) and self._has_tag(dict(zip(self._names, stored)))
        return isinstance(stored, dict) and self._has_tag(stored)

    def _has_tag(self, entries: dict[str, Any]) -> bool:
        if self._tag is None:
            return True
        name, tag = self._tag
        return (type(entries[name]), entries[name]) == (type(tag), tag) if name in entries else not self._needs_tag

    def show(self, stored: Any) -> dict[str, Any]:
        entries = dict(zip(self._names, stored)) if self._is_array else dict(stored)
        unset = self._take_marks(entries) if self._is_model else []

        for name, default in self._defaults.items():
            if name not in entries:
                entries[name] = decode_untyped(default)
                unset.append(name)

        # The class's decoder also ignores other keys, such as that of an annotated property.
        shown = {} if self._tag is None else dict([self._tag])
        shown |= {name: self._fields[name].show(one) for name, one in entries.items() if name in self._fields}
        return self._with_unset(shown, unset)

    @staticmethod
    def _take_marks(entries: dict[str, Any]) -> list[str]:
        """Leaves only the fields of a model, and returns the unset ones."""
        entries.pop(GENERIC_KEY, None)
        entries.update({name: decode_untyped(data) for name, data in entries.pop(DEFAULTS_KEY, {}).items()})
        return list(entries.pop(UNSET_KEY, ()))

    def _with_unset(self, entries: dict[str, Any], unset: list[str]) -> dict[str, Any]:
        if not self._is_model:
            return entries
        entries = {name: entries[name] for name in sorted(entries)}
        return entries | {UNSET_KEY: sorted(set(unset))} if unset else entries

    def reads(self, value: Any) -> bool:
        if isinstance(value, list):
            return self._is_array and self._tag is None and len(value) <= len(self._names)
        return isinstance(value, dict) and self._has_tag(value)

    def store(self, value: Any) -> Any:
        given = dict(zip(self._names, value)) if isinstance(value, list) else dict(value)
        unset = given.pop(UNSET_KEY, []) if self._is_model else []

        entries = {}
        if self._tag is not None:
            entries[self._tag[0]] = self._tag[1]
            if self._tag[0] not in self._fields:
                given.pop(self._tag[0], None)
        try:
            for name, item in given.items():
                if name in self._fields:
                    entries[name] = self._fields[name].store(item)
                else:
                    self._skip_field(name)
        except InvalidValue as error:
            add_step(error, name)
            raise

        if self._is_array:
            return [entries.get(name, Raw(OMITTED)) for name in self._names]
        if unset != []:
            unset = at(UNSET_KEY, functools.partial(self._checked_unset, given), unset)
        return self._with_unset(entries, unset)

    def _checked_unset(self, given: dict[str, Any], names: Any) -> list[str]:
        """Removes the names of skipped fields."""
        known = self._fields.keys() | given.keys()
        if not isinstance(names, list) or not all(isinstance(name, str) and name in known for name in names):
            raise InvalidValue(f"expected an array with names of this model's fields, got {quoted(names)}")
        return [name for name in names if name in self._fields]

    def _skip_field(self, name: str) -> None:
        entry = f"{self._class_name}.{name}" if self._class_name else ""
        if not (entry and self._skips is not None and self._skips(entry)):
            raise UnknownField(f"there is no such field; {other_names(name, self._fields)}", entry)


def other_names(name: str, fields: Collection[str]) -> str:
    """Returns the advice for a name that is not one of the fields."""
    by_lower_case = {field.lower(): field for field in fields}
    close = difflib.get_close_matches(name[:100].lower(), by_lower_case, n=1)
    return f"the closest is {by_lower_case[close[0]]}" if close else f"the fields are {', '.join(fields)}"


# ---- types -----------------------------------------------------------------------------------------------------------

_NONE: Final = Choices([None])
_BOOL: Final = Choices([False, True])
_FLOAT: Final = Float()


def json_form(members: list[Member], skips: SkipsField | None = None) -> JsonForm:
    """Returns the form of a type, which must not be a table."""
    kinds = {one.kind for one in members}
    if "Json" in kinds:
        return _any_json_form()

    forms: list[MemberForm] = []
    forms += [_NONE] * (NONE in kinds) + [_BOOL] * ("bool" in kinds)
    forms += [Choices(one.values) for one in members if one.kind == VALUES]
    forms += [Int(is_beside_str="str" in kinds)] * ("int" in kinds)
    forms += [form for kind, form in TEXT_FORMS.items() if kind in kinds]
    forms += [_wrapped_form(one) for one in members if one.kind in WRAPPED_TYPES]
    forms += [_FLOAT] * ("float" in kinds) + [DecimalNumber()] * ("Decimal" in kinds)
    forms += [WholeNumber()] * (kinds - {NONE} == {"int"})
    forms += [_array_form(one, skips) for one in members if one.kind in _ARRAYS]

    # A tag is the most specific, and a record that is stored as an array can also be written as one.
    records = sorted((one for one in members if one.kind == RECORD), key=lambda one: one.is_array)
    needs_tag = len(records) + ("dict" in kinds) > 1
    forms += [_Record(one, skips, needs_tag=needs_tag) for one in records if one.tag is not None]
    forms += [_dict_form(one.items[0], one.items[1], skips) for one in members if one.kind == "dict"]
    forms += [_Record(one, skips, needs_tag=False) for one in records if one.tag is None]

    has_large_ints = "int" in kinds and kinds.isdisjoint(("str", "Decimal"))
    return JsonForm(type_text(members), forms, has_large_ints=has_large_ints, has_secrets=has_secrets(members))


def _wrapped_form(member: Member) -> MemberForm:
    stored_class = WRAPPED_TYPES[member.kind]
    if stored_class is int:
        return Int(is_beside_str=True)
    if member.kind in URL_NAMES:
        return Url(member.kind)

    plain = TEXT_FORMS[stored_class.__name__]
    return Secret(plain, stored_class, is_masked=member.is_masked) if member.kind in SECRET_NAMES else plain


def _array_form(member: Member, skips: SkipsField | None) -> MemberForm:
    items = [json_form(item, skips) for item in member.items]
    if member.kind == "tuple":
        return _Tuple(items)
    return _Set(*items) if member.kind in _SETS else _List(*items)


@functools.cache
def _any_json_form() -> JsonForm:
    scalars = [_NONE, _BOOL, Int(is_beside_str=True), TEXT_FORMS["str"], _FLOAT]
    key = JsonForm("str", [TEXT_FORMS["str"]])

    form = JsonForm(f"Json of at most {MAX_DEPTH} levels", scalars)
    for _ in range(MAX_DEPTH):
        form = JsonForm("Json", [*scalars, _List(form), _DictAsObject(key, form)])
    return form
