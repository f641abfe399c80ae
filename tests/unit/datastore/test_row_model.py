"""Generated releases take turns at changing the rows of a datastore, and a model runs the same code on the newest types.

Every record has a serial number, and its added fields have values of their own. So any value that is lost, altered or
attached to another record makes the two differ.
"""

import copy
import dataclasses
import enum
import random
from collections import namedtuple
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from itertools import count
from types import SimpleNamespace
from typing import NamedTuple, NotRequired, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from raftify_ffi import Refused, Table
from support.replicated.row_releases import Deployment, release

# ---- kinds of records ------------------------------------------------------------------------------------------------

REQUIRED = object()


def dataclass_kind(**options):
    def define(name, fields):
        declared = [(one, kind) if default is REQUIRED else (one, kind, default) for one, kind, default in fields]
        return dataclasses.make_dataclass(name, declared, **options)

    return define


def struct_kind(**options):
    def define(name, fields):
        declared = [(one, kind) if default is REQUIRED else (one, kind, default) for one, kind, default in fields]
        return msgspec.defstruct(name, declared, **options)

    return define


def model_kind(**options):
    def define(name, fields):
        declared = {one: (kind, ... if default is REQUIRED else default) for one, kind, default in fields}
        return pydantic.create_model(
            name, __config__=pydantic.ConfigDict(arbitrary_types_allowed=True, **options), **declared
        )

    return define


def named_tuple(name, fields):
    defaults = [default for _, _, default in fields if default is not REQUIRED]
    cls = namedtuple(name, [one for one, _, _ in fields], defaults=defaults)
    cls.__annotations__ = {one: kind for one, kind, _ in fields}
    return cls


def typed_dict(name, fields):
    return TypedDict(name, {one: kind if default is REQUIRED else NotRequired[kind] for one, kind, default in fields})


HOOK = {"__post_init__": lambda self: None}
FROZEN_KINDS = [
    dataclass_kind(frozen=True),
    struct_kind(frozen=True),
    struct_kind(frozen=True, array_like=True, tag="t"),
    model_kind(frozen=True),
    named_tuple,
]
KINDS = [
    *FROZEN_KINDS,
    dataclass_kind(),
    dataclass_kind(slots=True),
    dataclass_kind(namespace=HOOK),
    struct_kind(namespace=HOOK),
    struct_kind(array_like=True),
    struct_kind(tag="t", rename="upper", forbid_unknown_fields=True),
    model_kind(),
    model_kind(extra="forbid", alias_generator=str.upper, populate_by_name=True),
    typed_dict,
]


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Scalar(NamedTuple):
    annotation: object
    #: Two defaults, and other values.
    values: list


PARIS = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))
SCALARS = [
    Scalar(str, ["", "unset", "extra", "\xc1"]),
    Scalar(int, [0, 1, 2**70, -(2**64), 7]),
    Scalar(float | None, [None, 0.0, -0.0, 1.5]),
    Scalar(Decimal, [Decimal(0), Decimal(1), Decimal("0.00"), Decimal("2.50")]),
    Scalar(Color | None, [None, Color.RED, Color.BLUE]),
    Scalar(tuple[int, ...], [(), (1,), (2, 3), (2**65,)]),
    Scalar(
        datetime | None, [None, PARIS, PARIS.replace(fold=0), datetime(2027, 1, 1, tzinfo=timezone(timedelta(hours=2)))]
    ),
]
RECORDS = ("Tag", "Item", "Detail", "Row", "Settings")


class Design:
    """What the releases of one seed have in common."""

    def __init__(self, rng):
        self.kinds = {name: rng.choice(FROZEN_KINDS if name in ("Tag", "Settings") else KINDS) for name in RECORDS}
        self.known = {name: rng.choice(SCALARS) for name in RECORDS}
        #: The fields that the second and the third release add.
        self.added = {name: {one: rng.choice(SCALARS) for one in ("extra", "more")} for name in RECORDS}
        for name in rng.sample(RECORDS, rng.randrange(3)):
            self.added[name] = {}
        self.tags = rng.choice([set, frozenset])


class Release:
    """`added` are the fields that it declares. With `changes_default`, `extra` has another default than the recorded one."""

    def __init__(self, design, added, *, changes_default=False, retired=()):
        self.design, self.added, self.changes_default, self.retired = design, added, changes_default, retired
        self.classes = {}
        tag, item, detail = self._define("Tag"), self._define("Item"), self._define("Detail")
        row = self._define(
            "Row",
            detail=detail | None,
            lines=list[item],
            named=dict[str, item],
            pair=tuple[item, item],
            tags=design.tags[tag],
        )
        settings = self._define("Settings", tags=frozenset[tag])

        entries = [
            f"{name}.{self._stored_name(name, one)}" for name in RECORDS for one in retired if design.added[name]
        ]
        fields = {"rows": Table[int, row], "archive": Table[int, row], "settings": settings | None}
        self.desk = release(fields, {"settings": None}, retired=entries)

    def _define(self, name, **nested):
        fields = [("serial", int, REQUIRED), ("known", self.design.known[name].annotation, REQUIRED)]
        fields += [(one, annotation, REQUIRED) for one, annotation in nested.items()]
        for one, scalar in self.design.added[name].items():
            if one in self.added:
                fields.append((one, scalar.annotation, scalar.values[self.changes_default and one == "extra"]))
        self.classes[name] = self.design.kinds[name](name, fields)
        return self.classes[name]

    def _stored_name(self, record, field):
        names = getattr(self.classes[record], "__struct_encode_fields__", ())
        return field.upper() if "SERIAL" in names else field

    def make(self, name, values):
        """Only a TypedDict lacks the fields that are not given. Any other gets their recorded defaults."""
        if self.design.kinds[name] is not typed_dict:
            values = {
                one: scalar.values[0] for one, scalar in self.design.added[name].items() if one in self.added
            } | values
        return self.classes[name](**values)


# ---- using any kind of record ----------------------------------------------------------------------------------------


def fields_of(record):
    if isinstance(record, dict):
        return record
    if isinstance(record, pydantic.BaseModel):
        return dict(record)
    names = (
        getattr(record, "_fields", None) or getattr(record, "__struct_fields__", None) or record.__dataclass_fields__
    )
    return {name: getattr(record, name) for name in names}


def get(record, name):
    return fields_of(record)[name]


def copied(record, **changes):
    if isinstance(record, pydantic.BaseModel):
        return record.model_copy(update=changes)
    return type(record)(**fields_of(record) | changes)


def updated(record, **changes):
    """Changes a record in place if that is possible, and otherwise returns a copy."""
    try:
        for name, value in changes.items():
            record.__setitem__(name, value) if isinstance(record, dict) else setattr(record, name, value)
    except AttributeError, pydantic.ValidationError:
        return copied(record, **changes)
    return record


def records_in(state):
    """Returns the fields of every record by its path, with each scalar as text."""
    found = {}

    def add(path, record):
        fields = dict(fields_of(record))
        nested = [("detail", fields.pop("detail", None)), *fields.pop("named", {}).items()]
        nested += [((name, at), one) for name in ("lines", "pair") for at, one in enumerate(fields.pop(name, ()))]
        nested += [(("tag", get(one, "serial")), one) for one in fields.pop("tags", ())]
        found[path] = {name: repr(value) for name, value in fields.items()}
        for step, one in nested:
            if one is not None:
                add((*path, step), one)

    for table in ("rows", "archive"):
        for key, row in getattr(state, table).items():
            add((table, key), row)
    if state.settings is not None:
        add(("settings", 0), state.settings)
    return found


# ---- commands --------------------------------------------------------------------------------------------------------


class Command:
    """One command. It runs twice with the same random numbers: on the leader, and on the model."""

    def __init__(self, state, types, leader, seed, serials):
        self.state, self.types, self.leader, self.serials = state, types, leader, serials
        self.rng = random.Random(seed)
        self.key, self.other = self.rng.sample(sorted(state.rows), 2)
        self.free = 1000 + next(serials)

    def known(self, name):
        return self.rng.choice(self.leader.design.known[name].values)

    def new(self, name):
        values = {"serial": next(self.serials), "known": self.known(name)}
        for one, scalar in self.leader.design.added[name].items():
            if one in self.leader.added and self.rng.random() < 0.3:
                values[one] = self.rng.choice(scalar.values)
        if name in ("Row", "Settings"):
            container = self.leader.design.tags if name == "Row" else frozenset
            values["tags"] = container([self.new("Tag") for _ in range(self.rng.randrange(3))])
        if name == "Row":
            values["lines"] = [self.new("Item") for _ in range(self.rng.randrange(1, 4))]
            values |= {"detail": self.new("Detail"), "named": {"a": self.new("Item")}}
            values["pair"] = self.new("Item"), self.new("Item")
        return self.types.make(name, values)

    @property
    def row(self):
        return self.state.rows[self.key]

    def change(self, **changes):
        self.state.rows[self.key] = updated(self.row, **changes)

    # ---- these always work -------------------------------------------------------------------------------------------

    def insert(self):
        self.state.rows[self.free] = self.new("Row")

    def read_all(self):
        records_in(self.state)

    def edit(self):
        self.change(known=self.known("Row"))

    def assign_copy(self):
        self.state.rows[self.key] = copied(self.row, known=self.known("Row"))

    def assign_copy_of_detail(self):
        self.change(detail=copied(get(self.row, "detail")))

    def shuffle_lines(self):
        self.rng.shuffle(get(self.row, "lines"))

    def append_line(self):
        get(self.row, "lines").insert(0, self.new("Item"))

    def remove_line(self):
        del get(self.row, "lines")[1:2]

    def move_within_row(self):
        row = self.row
        first, second = get(row, "pair")
        lines, named = get(row, "lines"), get(row, "named")
        lines[0], named["a"], first = named["a"], first, lines[0]
        self.change(pair=(second, first))

    def add_tag(self):
        self.change(tags=get(self.row, "tags") | {self.new("Tag")})

    def remove_tag(self):
        tags = get(self.row, "tags")
        self.change(tags=type(tags)(sorted(tags, key=lambda tag: tag.serial)[1:]))

    def delete_and_insert(self):
        del self.state.rows[self.key]
        self.state.rows[self.key] = self.new("Row")

    def copy_table(self):
        self.state.archive = copy.deepcopy(self.state.rows) if type(self.state.rows) is dict else self.state.rows

    def swap_tables(self):
        self.copy_table()
        self.edit()
        self.state.rows, self.state.archive = self.state.archive, self.state.rows

    def clear_table(self):
        self.state.archive.clear()
        self.state.archive[self.key] = self.new("Row")

    def edit_settings(self):
        settings = self.state.settings
        self.state.settings = (
            self.new("Settings") if settings is None else copied(settings, known=self.known("Settings"))
        )

    # ---- an older release may reject these ---------------------------------------------------------------------------

    def overwrite(self):
        self.state.rows[self.key] = self.new("Row")

    def overwrite_settings(self):
        self.state.settings = self.new("Settings")

    def edit_all(self):
        for key in sorted(self.state.rows):
            self.state.rows[key] = updated(self.state.rows[key], known=self.known("Row"))

    def move(self):
        self.state.rows[self.free] = self.state.rows.pop(self.key)

    def move_copy(self):
        if len(self.state.rows) > 2:
            self.state.archive[self.free] = copied(self.state.rows.pop(self.key))

    def swap(self):
        rows = self.state.rows
        rows[self.key], rows[self.other] = rows[self.other], rows[self.key]

    def swap_copies(self):
        rows = self.state.rows
        rows[self.key], rows[self.other] = copied(rows[self.other]), copied(rows[self.key])

    def assign_deep_copy(self):
        self.state.rows[self.key] = copy.deepcopy(self.row)

    def reverse_copies_of_lines(self):
        self.change(lines=[copied(line) for line in reversed(get(self.row, "lines"))])

    def edit_detail(self):
        self.change(detail=updated(get(self.row, "detail"), known=self.known("Detail")))

    def replace_detail(self):
        self.change(detail=self.new("Detail"))

    def add_copy_of_line_and_remove_it(self):
        lines = get(self.row, "lines")
        self.state.rows[self.key] = copied(self.row, lines=[*lines, copied(lines[0])])
        del get(self.row, "lines")[0]

    def edit_line(self):
        lines = get(self.row, "lines")
        lines[0] = updated(lines[0], known=self.known("Item"))

    def swap_lines_of_rows(self):
        mine, theirs = get(self.row, "lines"), get(self.state.rows[self.other], "lines")
        mine[0], theirs[0] = theirs[0], mine[0]

    def move_tags_to_settings(self):
        if self.state.settings is not None:
            self.state.settings = copied(self.state.settings, tags=frozenset(get(self.row, "tags")))
            self.change(tags=self.leader.design.tags())

    def filter_table(self):
        self.state.archive = {key: row for key, row in self.state.archive.items() if key != self.key}


STEPS = [name for name in vars(Command) if not name.startswith("_")][4:]
ALWAYS_WORK = STEPS[: STEPS.index("overwrite")]


# ---- the test --------------------------------------------------------------------------------------------------------


def recorded_defaults(design, path):
    """Returns the text of the values that a record has for the added fields unless it is given others."""
    step = path[-1][0] if isinstance(path[-1], tuple) else path[-1]
    name = {"tag": "Tag", "detail": "Detail"}.get(step, "Item") if len(path) > 2 else "Row"
    name = "Settings" if path == ("settings", 0) else name
    is_optional = design.kinds[name] is typed_dict
    return {one: None if is_optional else repr(scalar.values[0]) for one, scalar in design.added[name].items()}


def has_unknown_values(records, leader):
    return any(
        fields.get(name) != default
        for path, fields in records.items()
        for name, default in recorded_defaults(leader.design, path).items()
        if name not in (*leader.added, *leader.retired)
    )


def without_lost_retired_values(expected, found, leader):
    """A retired value may be given up, but not altered or misplaced."""
    for path, fields in expected.items():
        for name, default in recorded_defaults(leader.design, path).items():
            if name in leader.retired and found.get(path, {}).get(name) == default:
                fields.pop(name, None)
                fields |= {} if default is None else {name: default}
    return expected


def first_rows(types, leader):
    """Returns the rows from before any field was added."""
    commands = {key: Command(SimpleNamespace(rows=[0, 1]), types, leader, key, count(key * 100)) for key in (-2, -1)}
    return {key: command.new("Row") for key, command in commands.items()}


def run_step(step, types, leader, seed, first_serial):
    return lambda state: getattr(Command(state, types, leader, seed, count(first_serial)), step)()


@pytest.mark.parametrize("seed", range(3))
async def test_no_release_loses_alters_or_misplaces_a_value(seed):
    rng, serials = random.Random(seed), count(step=100)
    design = Design(rng)
    first, second = Release(design, ()), Release(design, ("extra",))
    newest = Release(design, ("extra", "more"), changes_default=True)
    retiring = Release(design, ("more",), retired=("extra",))

    deployment = Deployment(first.desk)
    deployment.run(lambda desk: desk.rows.update(first_rows(first, first)))
    for leader in (second, newest):
        deployment.lead(leader.desk)
        deployment.run(lambda desk: None)
    deployment.follow(newest.desk)
    model = SimpleNamespace(rows=first_rows(newest, first), archive={}, settings=None)

    for leader in [rng.choice([second, newest]), first, newest, rng.choice([first, second]), retiring]:
        deployment.lead(leader.desk)
        for step in ["insert", *rng.choices(STEPS, k=10)]:
            arguments = leader, rng.random(), next(serials)
            (outcome,) = deployment.run_batch(run_step(step, leader, *arguments))
            if isinstance(outcome, Refused):
                assert "raftify.unknown_value" in outcome.text, (step, outcome.text)
                assert step not in ALWAYS_WORK, (step, outcome.text)
                assert has_unknown_values(records_in(model), leader), (step, outcome.text)
                continue

            run_step(step, newest, *arguments)(model)
            found = records_in(deployment.state)
            assert found == without_lost_retired_values(records_in(model), found, leader), step
            assert step != "read_all" or b"rows" not in deployment.log[-1]
        await deployment.assert_equal()
