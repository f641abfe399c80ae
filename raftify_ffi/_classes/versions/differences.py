"""Lists the differences between two schemas of a class, each with what to write for it.

A state's head has only the text of each type, so this compares texts. The names of classes come from the newer side.
"""

import enum
import json
import re
from collections.abc import Hashable, Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from ..._util.models import UNSET_KEY, is_model
from ..._values.types.model_fields import fields_overriding_aliases
from ..._values.types.type_syntax import Member, Named, Record, TypeSyntax, Value, parse_signature, parse_type
from ..definition.alarm_handlers import marked_later
from ..definition.class_rules import ReplayedCode, replayed_code
from ..definition.interface import ALARM_HANDLER, Interface
from .class_checks import Enums, enums_of, renumbered
from .declarations import declarations_of, with_since

_MAX_TYPE_CHARS: Final = 60
_MAX_LISTED_CHANGES: Final = 8
#: Matches the type texts that are also Python: those without records, values and constraints.
_PLAIN_TYPE: Final = re.compile(r"[A-Za-z\[\],.| ]+")
_OVERRIDDEN_ALIAS: Final = (
    "its `= Field(…)` overrides a constraint of its `Annotated` alias, and pydantic 2.9 takes the field's value, but "
    "2.14 the alias's"
)


class Change(NamedTuple):
    """One difference between two releases."""

    text: str
    #: What to write for it. Empty if nothing is missing.
    advice: str = ""

    def __str__(self) -> str:
        return f"{self.text}; {self.advice}" if self.advice else self.text


def listed(changes: list[Change]) -> str:
    """Returns the first changes for an error, which must fit on one line."""
    texts = [str(one) for one in changes[:_MAX_LISTED_CHANGES]]
    more = len(changes) - len(texts)
    return ". Also, ".join(texts) + (f". There are {more} more differences" if more else "")


class Schema(msgspec.Struct):
    """One version of a class. A state's head can be converted to this."""

    name: str = msgspec.field(name="class")
    fields: dict[str, str]
    commands: dict[str, str]
    enums: Enums = {}
    #: The Python names of records and enums, by their text, and those of each enum's members, by their value as JSON.
    names: dict[str, str] = {}
    members: dict[str, dict[str, str]] = {}
    typed_dicts: list[str] = []
    parts: list[str] = []
    #: The commands that may only be the marker of a later change to `on_alarm`.
    alarm_handlers: list[str] = []
    atomic: bool = False
    #: The source of each field and argument, such as `total: int`, by its place.
    declarations: dict[str, str] = {}
    #: The fields of models whose constraints depend on pydantic's version, as `Model.field`.
    overriding_fields: list[str] = []


def schema_of(interface: Interface) -> Schema:
    if ReplayedCode.COMMANDS not in replayed_code(interface.cls):  # then its state records its types
        return Schema(interface.name, {}, {}, atomic=True)

    schema = msgspec.convert(interface.described(), type=Schema)
    schema.enums = enums_of(interface)
    schema.parts = list(interface.parts)
    schema.alarm_handlers = marked_later(interface)
    schema.declarations = declarations_of(interface)
    schema.overriding_fields = overriding_fields(interface)
    kinds = [field.kind for field in interface.fields.values()]
    for signature in (interface.commands | interface.part_commands).values():
        kinds += [*signature.kinds.values(), signature.result_kind]

    for text, cls in dict.fromkeys(one for kind in kinds for one in kind.classes):
        schema.names[text] = cls.__name__
        if issubclass(cls, enum.Enum):
            schema.members[text] = {json.dumps(member.value): member.name for member in cls}
        elif issubclass(cls, dict):
            schema.typed_dicts.append(text)
    return schema


def overriding_fields(interface: Interface) -> list[str]:
    """Returns the fields in the arguments of commands whose constraints depend on pydantic's version."""
    signatures = (interface.commands | interface.part_commands).values()
    classes = {cls for signature in signatures for kind in signature.kinds.values() for _, cls in kind.classes}
    return sorted(
        f"{cls.__name__}.{name}" for cls in filter(is_model, classes) for name in fields_overriding_aliases(cls)
    )


def mismatch_advice(interfaces: Iterable[Interface]) -> str:
    """Explains why the hash of a version may differ although the class is unchanged, or returns `""`."""
    fields = sorted({f"`{name}`" for interface in interfaces for name in overriding_fields(interface)})
    if not fields:
        return ""
    return (
        f"if you have changed the version of pydantic, the cause is {', '.join(fields)}: {_OVERRIDDEN_ALIAS}. Declare "
        "it without the alias, with the constraints that the previous version of pydantic enforced"
    )


def schema_changes(old: Schema, new: Schema, version: int) -> list[Change]:
    """Returns the differences, with advice on how to declare them as changes of `version`."""
    return list(dict.fromkeys(_Comparison(old, new, version).changes()))


def keeps_fields(old: Schema, new: Schema) -> bool:
    """Returns whether it is the same class, and has only gained fields, if any."""
    return old.name == new.name and old.fields.items() <= new.fields.items()


def _parsed(text: str) -> TypeSyntax:
    """Text that cannot be parsed, such as a part with a bracket in its name, is compared as a whole."""
    try:
        return parse_type(text)
    except ValueError:
        return TypeSyntax(text, [Named(text, text, None, {})])


def _category(member: Member) -> Hashable:
    """Returns what identifies a member of a union, even after its contents have changed."""
    if isinstance(member, Record):
        return member.is_ordered, member.tag
    if isinstance(member, Named) and member.items is not None:
        return member.name, len(member.items), json.dumps(member.constraints)
    return member.text


def _limits_differ(old: TypeSyntax, new: TypeSyntax) -> bool:
    """Whether a member of a type has other constraints than before."""
    before = {one.name: one.constraints for one in old.members if isinstance(one, Named)}
    after = [one for one in new.members if isinstance(one, Named)]
    return any(before.get(one.name, one.constraints) != one.constraints for one in after)


def _is_model(record: Record) -> bool:
    return f"{UNSET_KEY}?" in record.fields


class _Comparison:
    def __init__(self, old: Schema, new: Schema, version: int) -> None:
        self._old = old
        self._new = new
        self._version = version
        self._migrate = f"keep the old class, and write `class {new.name}(…, version={version}, before=…)`"
        #: The enums' members that have been reported. An enum is usually used in several places.
        self._reported: set[tuple[str, str]] = set()

    def changes(self) -> Iterator[Change]:
        old = self._old
        new = self._new
        if old.name != new.name:
            advice = f"if you renamed it, keep its name in the log: `class {new.name}(…, name={old.name!r})`"
            yield Change(f"the class is {new.name!r}, but was {old.name!r}", advice)
            return

        if new.atomic and not old.atomic:
            advice = f"write `atomic=Since({self._version})`" if keeps_fields(old, new) else self._migrate
            yield Change(f"`{new.name}` was made atomic", advice)
        elif old.atomic and not new.atomic:
            yield Change(f"`{new.name}` is no longer atomic", f"write `atomic=True`, or {self._migrate}")

        yield from self._fields()
        yield from self._commands()
        for text in renumbered(old.enums, new.enums):
            advice = (
                "give each member its original value explicitly, because auto() depends on the order of the members"
            )
            yield Change(f"{text}, so stored values would change their meaning", advice)

    def _names(self, old: dict[str, str], new: dict[str, str]) -> Iterator[str]:
        """Yields the names on either side, except those within a part that was added or removed as a whole."""
        for name in sorted({*old, *new}):
            part = name.rpartition(".")[0]
            if not part or (part in self._old.fields and part in self._new.fields):
                yield name

    def _fields(self) -> Iterator[Change]:
        old = self._old.fields
        new = self._new.fields
        shrunk = {name.rpartition(".")[0] for name in old.keys() - new.keys()}
        for name in self._names(old, new):
            where = f"{self._new.name}.{name}"
            part, _, attribute = name.rpartition(".")
            if name not in new:
                yield Change(f"`{where}` was removed", self._migrate)
            elif name in old:
                yield from self._types(where, _parsed(old[name]), _parsed(new[name]), in_key=False)
            else:
                needs_default = name not in self._new.parts and "Table[" not in new[name]
                text = "" if part else new[name]  # the text of a part's field includes the keys of its parts
                advice = f"write `{self._marked(where, attribute, text)}{' = …' * needs_default}`"
                yield Change(f"`{where}` was added", self._migrate if part in shrunk else advice)

    def _commands(self) -> Iterator[Change]:
        old = self._old.commands
        new = self._new.commands
        for name in self._names(old, new):
            where = f"{self._new.name}.{name}"
            if name not in new and name.rpartition(".")[2] == ALARM_HANDLER:
                yield Change(f"`{where}` has lost its decorator", "keep `@command` above it, even without `changed=`")
            elif name not in new:
                rename = f'if you renamed it, write `@command(name="{name.rpartition(".")[2]}")`'
                yield Change(f"the command `{where}` was removed", f"{rename}, and otherwise {self._migrate}")
            elif name not in old:
                yield Change(f"the command `{where}` was added", f"write `@command(since={self._version})`")
            elif old[name] != new[name]:
                yield from self._signatures(where, old[name], new[name])

    def _signatures(self, where: str, old: str, new: str) -> Iterator[Change]:
        try:
            old_arguments, old_result = parse_signature(old)
            arguments, result = parse_signature(new)
        except ValueError:
            yield self._replaced(where, old, new)
            return
        yield from self._record(f"{where}(%s)", old_arguments, arguments, in_key=False, is_ordered=False)
        yield from self._types(f"{where}()", old_result, result, in_key=False)

    def _replaced(self, where: str, old: str, new: str) -> Change:
        return Change(f"`{where}` was {self._shown(old)}, and is now {self._shown(new)}", self._migrate)

    def _overridden(self, where: str, old: TypeSyntax, new: TypeSyntax) -> Change:
        limits = {name: limit for one in old.members for name, limit in getattr(one, "constraints", {}).items()}
        arguments = ", ".join(f"{name}={limit!r}" for name, limit in limits.items())
        advice = (
            f"if you have changed the version of pydantic, that is the cause: {_OVERRIDDEN_ALIAS}. To keep the schema, "
            f"replace the alias by its plain type, and write `= Field({arguments})`. Otherwise {self._migrate}"
        )
        return self._replaced(where, old.text, new.text)._replace(advice=advice)

    def _types(self, where: str, old: TypeSyntax, new: TypeSyntax, *, in_key: bool) -> Iterator[Change]:
        if old.text == new.text:
            return
        before = {_category(one): one for one in old.members}
        after = {_category(one): one for one in new.members}
        added = [one for category, one in after.items() if category not in before]
        removed = [one for category, one in before.items() if category not in after]

        keeps_values = any(isinstance(before[category], Value) for category in before.keys() & after.keys())
        only_values_differ = all(isinstance(one, Value) for one in added + removed)
        if (added or removed) and not (keeps_values and only_values_differ):
            yield self._replaced(where, old.text, new.text)
            return

        for value in removed:
            yield Change(f"`{where}`: `{value.text}` was removed", self._migrate)
        for value in added:
            yield from self._added_value(where, value.text, {one.text for one in new.members})
        for category, member in after.items():
            if before.get(category, member).text != member.text:
                yield from self._contents(where, before[category], member, in_key=in_key)

    def _added_value(self, where: str, value: str, union: set[str]) -> Iterator[Change]:
        for text, members in self._new.members.items():
            if value in members and {one.text for one in _parsed(text).members if one.text} <= union:
                if (text, value) not in self._reported:
                    self._reported.add((text, value))
                    marker = f'@Since({self._version}).members("{members[value]}")'
                    advice = f"write `{marker}` above `class {self._new.names[text]}`"
                    yield Change(f"`{where}`: `{members[value]}` was added", advice)
                return
        literal = json.dumps(json.loads(value), ensure_ascii=False)  # Python does not read JSON's surrogate pairs
        advice = f"write `Annotated[Literal[…], Since({self._version}).values({literal})]`"
        yield Change(f"`{where}`: `{value}` was added", advice)

    def _contents(self, where: str, old: Member, new: Member, *, in_key: bool) -> Iterator[Change]:
        """Compares two records or two collections of the same category."""
        if isinstance(old, Record) and isinstance(new, Record):
            name = self._new.names.get(new.text, where)
            if _is_model(old) != _is_model(new):
                yield Change(f"`{name}` is {'now' if _is_model(new) else 'no longer'} a pydantic model", self._migrate)
                return
            yield from self._record(f"{name}.%s", old, new, in_key=in_key, is_ordered=new.is_ordered)
        elif isinstance(old, Named) and isinstance(new, Named):
            for number, (old_item, item) in enumerate(zip(old.items or (), new.items or ())):
                is_key = number == 0 and new.name in ("set", "frozenset", "dict")
                yield from self._types(where, old_item, item, in_key=in_key or is_key)

    def _record(self, template: str, old: Record, new: Record, *, in_key: bool, is_ordered: bool) -> Iterator[Change]:
        before = old.fields
        after = new.fields
        has_lost_fields = not before.keys() <= after.keys()
        if is_ordered and not has_lost_fields and list(after)[: len(before)] != list(before):
            advice = "it is stored by position, so keep the order, and put new fields last"
            yield Change(f"the fields of `{template.removesuffix('.%s')}` have moved", advice)

        for key in before | after:
            name = key.removesuffix("?")
            where = template.replace("%s", name)
            if key not in after:
                yield Change(f"`{where}` was removed", self._migrate)
            elif key in before and where in self._new.overriding_fields and _limits_differ(before[key], after[key]):
                yield self._overridden(where, before[key], after[key])
            elif key in before:
                yield from self._types(where, before[key], after[key], in_key=in_key)
            elif in_key or has_lost_fields:
                yield Change(f"`{where}` was added", self._migrate)
            elif new.text in self._new.typed_dicts:
                yield Change(
                    f"`{where}` was added", f"write `{self._marked(where, name, after[key].text, is_key=True)}`"
                )
            else:
                yield Change(f"`{where}` was added", f"write `{self._marked(where, name, after[key].text)} = …`")

    def _marked(self, where: str, name: str, text: str, *, is_key: bool = False) -> str:
        """Returns the declaration of an addition. Without its source, `…` stands for any type that is not plain."""
        if where in self._new.declarations:
            name, _, annotation = self._new.declarations[where].partition(": ")
            return f"{name}: {with_since(annotation, self._version, is_key=is_key)}"

        annotation = f"Annotated[{text if _PLAIN_TYPE.fullmatch(text) else '…'}, Since({self._version})]"
        return f"{name}: NotRequired[{annotation}]" if is_key else f"{name}: {annotation}"

    def _shown(self, text: str) -> str:
        names = self._old.names | self._new.names
        for long in sorted(filter(None, names), key=len, reverse=True):
            text = text.replace(long, names[long])
        return text if len(text) <= _MAX_TYPE_CHARS else f"{text[:_MAX_TYPE_CHARS]}…"
