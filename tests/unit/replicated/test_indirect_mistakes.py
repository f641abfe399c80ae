"""The `call` warning finds a mistake behind a dump, a dict of handlers, a field's type or a copy of a model."""

import ast
import textwrap
from typing import Any

import pytest

from raftify_ffi._checks.mistakes.calls import find_calls
from raftify_ffi._checks.mistakes.handler_keys import HandlerKeys
from raftify_ffi._checks.mistakes.handlers import Handlers
from raftify_ffi._checks.mistakes.names import UNKNOWN, Attributes, Scope
from raftify_ffi._replicated.definition.replicated import versions_of
from support.replicated.releases import Load
from support.replicated.releases import load as load


def problems_in(load: Load, program: str, body: str, *edits: dict[str, str]) -> list[str]:
    module = load(program, {"BODY": body.replace("\n", "\n        ")}, *edits)
    return [finding.problem for finding in find_calls(versions_of(module.Desk)[1])]


# ---- default factories -----------------------------------------------------------------------------------------------

NOTES = """
import dataclasses, logging
from typing import Optional
from pydantic import BaseModel, Field
log = logging.getLogger("desk")
class Draft(BaseModel):
    title: str = ""
class Note(Draft):
    id: UUID = Field(default_factory=uuid4)
@dataclass
class Form:
    title: str = ""
@dataclass
class Card(Form):
    id: UUID = field(default_factory=uuid4)
def add_id(fields):
    fields["id"] = UUID(int=1)
def stamp(note):
    note.id = UUID(int=1)
def convert(draft: Draft):
    fields = draft.model_dump()
    return Note(**fields)
class Open(BaseModel, extra="allow"):
    pass
class Desk(Replicated):
    @command
    def run(
        self, draft: Draft, drafts: list[Draft], maybe: Optional[Draft], row: "tuple[Draft, ...]", note: Note, form: Form, id: UUID
    ) -> None:
        BODY
"""
DUMP = "fields = draft.model_dump()\n"


@pytest.mark.parametrize(
    "body",
    [
        f"{DUMP}Note(**fields)",
        f"{DUMP}self.note = Note.model_validate(fields)",
        f"{DUMP}Note.model_construct(**fields)",
        f"{DUMP}Card(**fields)",
        f"{DUMP}Note(**{{**fields, 'title': ''}})",
        f"{DUMP}more = fields | {{'title': ''}}\nNote(**more)",
        f"{DUMP}more = fields.copy()\nNote(**dict(more, title=''))",
        f"{DUMP}fields['title'] = fields['title'].strip()\nNote(**fields)",
        f"{DUMP}fields.update(title='')\nfields |= {{'title': ''}}\nfields.setdefault('title', '')\nNote(**fields)",
        f"{DUMP}if 'title' in fields and fields.get('title'):\n    log.info('%s', fields)\nNote(**fields)",
        f"{DUMP}Note(**{{key: value for key, value in fields.items() if value}})",
        f"{DUMP}Note(**fields)\nfields['id'] = id",
        f"{DUMP}made = Note(**fields)\nmade.title = str(made.id)\nmade.id = id",
        "fields: dict = draft.dict(exclude_unset=True)\nNote(**fields)",
        "fields = {'title': ''}\nfields.update(draft.model_dump())\nNote(**fields)",
        "fields = note.model_dump()\nfields.pop('id')\nNote(**fields)",
        "fields = note.model_dump()\ndel fields['id']\nNote(**fields)",
        f"fields = note.model_dump()\nNote(**fields)\n{DUMP}Note(**fields)",
        "draft = draft.model_dump()\nNote(**draft)",
        "Note(**note.model_dump(exclude={'id'}))",
        "Note(**dict(draft))",
        "Note(**maybe.model_dump())",
        "for one in drafts:\n    fields = one.model_dump()\n    Note(**fields)",
        "for number, one in enumerate(row):\n    Note(**one.model_dump())",
        "[Note(**one.model_dump()) for _, one in zip(range(3), drafts)]",
        "fields = dataclasses.asdict(form)\nCard(**fields)",
        "fields = note.model_dump()\nif maybe:\n    del fields['id']\n    Note(**fields)",
        f"fields = self.rows()\nif maybe:\n    {DUMP}    Note(**fields)",
        "for one in drafts:\n    one = one.model_dump()\n    Note(**one)",
        f"if maybe:\n    {DUMP}else:\n    fields = {{}}\nNote(**fields)",
        f"{DUMP}for _ in row:\n    Note(**fields)",
        f"{DUMP}made = Note(**fields)\nif maybe:\n    made.id = id",
        f"{DUMP}made = Note(**fields)\nself.notes[made.id] = made\nmade.id = id",
        "convert(note)\nconvert(draft)",
    ],
)
def test_a_dump_that_lacks_a_field_gets_a_warning(load: Load, body: str) -> None:
    (problem,) = problems_in(load, NOTES, body)
    assert ".id, whose default factory calls uuid.uuid4()" in problem


@pytest.mark.parametrize(
    "body",
    [
        f"{DUMP}Note(**fields, id=id)",
        f"{DUMP}fields['id'] = id\nNote(**fields)",
        f"{DUMP}fields['id'], fields['title'] = id, ''\nNote(**fields)",
        f"{DUMP}fields.update(id=id)\nNote(**fields)",
        f"{DUMP}fields.update([('id', id)])\nNote(**fields)",
        f"{DUMP}fields |= {{'id': id}}\nNote(**fields)",
        f"{DUMP}fields = {{**fields, 'id': id}}\nNote(**fields)",
        f"{DUMP}fields.setdefault('id', id)\nNote(**fields)",
        f"{DUMP}if 'id' not in fields:\n    fields['id'] = id\nNote(**fields)",
        f"{DUMP}for key in ['id']:\n    fields[key] = id\nNote(**fields)",
        f"{DUMP}add_id(fields)\nNote(**fields)",
        f"{DUMP}add_id(fields=fields)\nNote(**fields)",
        f"{DUMP}same = fields\nsame['id'] = id\nNote(**fields)",
        f"{DUMP}fields = self.complete(draft)\nNote(**fields)",
        f"{DUMP}for fields in self.rows():\n    Note(**fields)",
        f"{DUMP}with self.complete(draft) as fields:\n    Note(**fields)",
        f"{DUMP}made = Note(**fields)\nmade.title = ''\nmade.id = id",
        f"{DUMP}Note(**fields).model_copy(update={{'id': id}})",
        f"{DUMP}Card('', id, **fields)",
        f"{DUMP}made = Note(**fields)\nmade.id = UUID(made.title)",
        f"{DUMP}made = Note(**fields)\nmade.id, made.title = id, ''",
        f"{DUMP}made = Note(**fields)\nself.notes[made.title] = made\nmade.id = id",
        f"{DUMP}made = Note(**fields)\nstamp(made)",
        f"{DUMP}made = Note(**fields)\nreturn made.model_copy(update=self.stamps())",
        f"{DUMP}dataclasses.replace(Card(**fields), id=id)",
        "fields = Open(id=id).model_dump()\nNote(**fields)",
        "convert(note)",
        f"{DUMP}Note.model_validate(fields)",
        f"same = {DUMP}same['id'] = id\nNote(**fields)",
        f"def complete():\n    fields['id'] = id\n{DUMP}complete()\nNote(**fields)",
        f"fields = note.model_dump()\nif maybe:\n    {DUMP}    return\nNote(**fields)",
        f"if maybe:\n    {DUMP}    Draft(**fields)\nelse:\n    fields = note.model_dump()\n    Note(**fields)",
        "fields = note.model_dump(exclude={'title'})\nNote(**fields)",
        "fields = note.model_dump()\nfields['id'] = UUID(str(fields.pop('id')))\nNote(**fields)",
        "fields = note.model_dump()\nif maybe:\n    del fields['id']\n    Draft(**fields)\nelse:\n    Note(**fields)",
        "fields = self.rows()\nif maybe:\n    fields = {}\n    Draft(**fields)\nelse:\n    Note(**fields)",
        "try:\n    fields = self.rows()\nexcept KeyError:\n    fields = {}\nNote(**fields)",
        "if not form:\n    form = {}\nNote(**form)",
        "fields = {}\nfor _ in row:\n    if fields:\n        Note(**fields)\n    fields = note.model_dump()",
        "fields = {}\nmatch self.rows():\n    case [fields]:\n        Note(**fields)",
        f"{DUMP}made = Note(**fields)\nself.count += 1\nmade.id = id",
        "def copy(model: BaseModel):\n    fields = model.model_dump()\n    Note(**fields)\ncopy(note)",
    ],
)
def test_a_dump_that_may_have_the_field_gets_no_warning(load: Load, body: str) -> None:
    assert problems_in(load, NOTES, body) == []


BEFORE = "@model_validator(mode='before')\n@classmethod\ndef fill(cls, data):\n    "
AFTER = "@model_validator(mode='after')\ndef fill(self):\n    "


@pytest.mark.parametrize(
    ("hook", "count"),
    [
        (BEFORE + "return {'id': UUID(int=1), **data}", 0),
        (BEFORE + "data.setdefault('id', UUID(int=1))", 0),
        (BEFORE + "data['id'] = data.get('id') or UUID(int=1)", 0),
        (AFTER + "self.id = UUID(int=1)", 0),
        ("def __init__(self, **data):\n    super().__init__(id=UUID(int=1), **data)", 0),
        (BEFORE + "data['id'] = uuid4()", 1),
        (BEFORE + "data['title'] = ''", 1),
        (BEFORE + "if 'id' in data: data['id'] = UUID(data['id'])", 1),
        (AFTER + "self.id = self.id or UUID(int=1)", 1),
        (BEFORE + "if 'id' not in data: data['id'] = UUID(int=1)", 0),
        (BEFORE + "if not isinstance(data, dict): return data\n    return {'id': UUID(int=1), **data}", 0),
        (AFTER + "if self.title: self.id = UUID(self.title)\n    else: raise ValueError", 0),
        (AFTER + "if self.title: self.id = UUID(self.title); return self\n    self.id = UUID(int=1)", 0),
        (BEFORE + "if 'uid' in data: data['id'] = data.pop('uid')", 1),
        (AFTER + "if self.title: self.id = UUID(self.title)", 1),
        (AFTER + "if self.title: return self\n    self.id = UUID(int=1)", 1),
        (AFTER + "log.info('created', extra={'id': self.title})", 1),
    ],
)
def test_a_model_may_fill_in_the_field_itself(load: Load, hook: str, count: int) -> None:
    edit = {
        "BaseModel, Field": "BaseModel, Field, model_validator",
        "class Note(Draft):": f"class Note(Draft):\n{textwrap.indent(hook, '    ')}",
    }
    assert len(problems_in(load, NOTES, f"{DUMP}Note(**fields)", edit)) == count


@pytest.mark.parametrize(
    ("helper", "count"),
    [
        ("note.id = id", 0),
        ("return note.model_copy(update={'id': id})", 0),
        ("self.id = id", 1),
        ("if id: note.id = id", 1),
        ("self.cards.append(Card(id=id))", 1),
        ("self.events.append({'id': id})", 1),
    ],
)
def test_a_helper_replaces_a_default_only_if_it_always_sets_it(load: Load, helper: str, count: int) -> None:
    edit = {"    @command": f"    def _add(self, note, id):\n        {helper}\n    @command"}
    assert len(problems_in(load, NOTES, f"{DUMP}self._add(Note(**fields), id)", edit)) == count


@pytest.mark.parametrize(
    "body",
    [
        "self.notes.append(made)\nreturn made.model_copy(update={'id': id})",
        "copy = made.model_copy(update={'id': id})\nself.notes.append(made)",
        "self.notes.append(made)\nif maybe:\n    return\nmade.id = id",
        "self.label = made.label\nmade.id = id",
    ],
)
def test_a_default_that_is_used_despite_its_replacement_gets_a_warning(load: Load, body: str) -> None:
    edit = {"class Note(Draft):": "class Note(Draft):\n    @property\n    def label(self): return str(self.id)"}
    assert len(problems_in(load, NOTES, f"{DUMP}made = Note(**fields)\n{body}", edit)) == 1


@pytest.mark.parametrize(
    ("body", "member"),
    [
        ("made = Note()\nmade.id = id", AFTER + "self.title = str(self.id)"),
        ("made = Note.model_construct()\nself.text = str(made.__dict__)\nmade.id = id", ""),
        ("made = Note(**draft.model_dump())\nself.notes.append(made)\nassert maybe\nmade.id = id", ""),
        ("made = Card()\nself.cards.append(made)\nself.last = self.cards[-1].id\nmade.id = id", ""),
        (
            "made = Note()\nmade.copy_with(id)\nself.notes.append(made)",
            "def copy_with(self, id): return self.model_copy(update={'id': id})",
        ),
        (
            "made = Note()\nmade.adopt([])\nself.notes.append(made)",
            "def adopt(self, ids):\n    for id in ids: self.id = id",
        ),
        ("made = Note()\nself.copy = made.model_copy(update={'id': id})\nself.last = made.id", ""),
        ("self.note = Note().model_copy(update=self.changes())", ""),
        ("self.note = Note()", BEFORE + "return {'id': data} if isinstance(data, str) else data"),
        ("Note.model_validate({'title': ''} | {})", AFTER + "assert self.id.int % 2"),
    ],
)
def test_a_call_that_omits_a_field_gets_a_warning_whatever_follows(load: Load, body: str, member: str) -> None:
    edit = {
        "BaseModel, Field": "BaseModel, Field, model_validator",
        "class Note(Draft):": f"class Note(Draft):\n{textwrap.indent(member, '    ')}",
    }
    (problem,) = problems_in(load, NOTES, body, edit)
    assert ".id, whose default factory calls uuid.uuid4()" in problem


REPLACING = """
def create():
    made = Note()
    made.id = UUID(int=1)
class Creator:
    def __call__(self):
        create()
    def create(self):
        create()
def create_all(creators: list[Creator]):
    for creator in creators:
        creator.create()
CREATOR, CREATORS = Creator(), {"note": create}
class Open("""


@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("CREATORS[draft.title]()", 0),
        ("return CREATORS[draft.title]", 0),
        ("CREATOR()", 0),
        ("create_all([CREATOR])", 0),
        ("made = Note(**maybe.model_dump())\nmade.id = id", 0),
        ("made = Note(**note.model_dump(exclude={'id'}))\nmade.id = id", 0),
        ("made = Note.parse_obj({})\nmade.id = id", 0),
        ("made = Card(**{'title': ''})\nmade.id = id", 0),
        ("CREATOR()\ncreate()", 1),
    ],
)
def test_a_replaced_default_is_accepted_only_behind_an_indirect_step(load: Load, body: str, count: int) -> None:
    assert len(problems_in(load, NOTES, body, {"class Open(": REPLACING})) == count


@pytest.mark.parametrize(
    ("body", "helper"),
    [
        ("create(drafts[0])", "return Note(**model.model_dump())"),
        ("create(drafts[0])", "return Note.model_validate(model, from_attributes=True)"),
        ("create(note)", "model = Draft()\n    return Note(**model.model_dump())"),
        ("self.note = Note(**Open(title='').model_dump())", "pass"),
    ],
)
def test_a_model_that_does_not_declare_the_field_gets_a_warning(load: Load, body: str, helper: str) -> None:
    edit = {"def stamp(": f"def create(model: BaseModel):\n    {helper}\ndef stamp("}
    (problem,) = problems_in(load, NOTES, body, edit)
    assert "omits Note.id" in problem


@pytest.mark.parametrize(("argument", "count"), [("draft", 1), ("note", 0)])
def test_a_helper_validates_the_model_that_it_gets(load: Load, argument: str, count: int) -> None:
    edit = {"def stamp(": "def validate(model: BaseModel):\n    return Note.model_validate(model)\ndef stamp("}
    assert len(problems_in(load, NOTES, f"validate({argument})", edit)) == count


def test_a_field_may_be_passed_at_the_path_of_its_alias(load: Load) -> None:
    edit = {
        "BaseModel, Field": "AliasPath, BaseModel, Field",
        "Field(default": "Field(validation_alias=AliasPath('meta', 'id'), default",
    }
    assert problems_in(load, NOTES, "fields = {'meta': {'id': id}}\nNote(**fields)", edit) == []


# ---- annotations -----------------------------------------------------------------------------------------------------

SESSIONS = """
import abc, time
from typing import Protocol
class Touchable(Protocol):
    def touch(self): ...
class Abstract(abc.ABC):
    @abc.abstractmethod
    def touch(self): ...
@dataclass
class Base:
    at: float = 0
@dataclass
class Session(Base, Abstract):
    def touch(self):
        self.at = time.time()
def touch_all(items: list[ITEM]):
    for item in items:
        item.touch()
class Desk(Replicated):
    sessions: list[Session]
    @command
    def run(self) -> None:
        BODY
"""


@pytest.mark.parametrize("item", ["Base", "object", "Touchable", "Abstract"])
def test_a_general_annotation_does_not_hide_the_method_of_a_record(load: Load, item: str) -> None:
    (problem,) = problems_in(load, SESSIONS, "touch_all(self.sessions)", {"ITEM": item})
    assert "Desk.run calls time.time()" in problem


def test_a_base_class_does_not_stand_for_one_of_several_subclasses(load: Load) -> None:
    sibling = "class Fixed(Base):\n    def touch(self):\n        self.at = 1\ndef touch_all("
    edit = {"items: list[ITEM]": "item: Base", "for item in items:": "if item:", "def touch_all(": sibling}
    assert problems_in(load, SESSIONS, "touch_all(Fixed())", edit) == []


@pytest.mark.parametrize(
    ("parameter", "use", "argument"),
    [
        ("list[Base]", "for item in items: item.touch()", "self.sessions"),
        ("list[Stub]", "for item in items: item.touch()", "self.sessions"),
        ("Base | None", "items.touch()", "self.sessions[0]"),
        ("'Base'", "items.touch()", "self.sessions[0]"),
        ("dict[int, Base]", "items[0].touch()", "dict(enumerate(self.sessions))"),
        ("dict[int, Base]", "for item in items.values(): item.touch()", "dict(enumerate(self.sessions))"),
        ("dict[int, Base]", "for _, item in items.items(): item.touch()", "dict(enumerate(self.sessions))"),
        ("Group", "for _, item in enumerate(items.members): item.touch()", "Group(self.sessions)"),
        ("Group", "for item in items.row: item.touch()", "Group([], tuple(self.sessions))"),
        ("Group | None", "for item in items.members: item.touch()", "Group(self.sessions)"),
    ],
)
def test_an_annotation_does_not_hide_the_override_of_a_record(
    load: Load, parameter: str, use: str, argument: str
) -> None:
    classes = (
        "class Stub:\n    def touch(self): pass\n"
        "@dataclass\nclass Group:\n    members: list[Base]\n    row: tuple[Base, ...] = ()\n"
    )
    edit = {
        "    at: float = 0\n": "    at: float = 0\n    def touch(self): pass\n",
        "def touch_all(": f"{classes}def touch_all(",
        "list[ITEM]": parameter,
        "for item in items:\n        item.touch()": use,
    }
    (problem,) = problems_in(load, SESSIONS, f"touch_all({argument})", edit)
    assert "Desk.run calls time.time()" in problem


def test_a_second_subclass_does_not_hide_the_method_of_a_record(load: Load) -> None:
    sibling = "class Fixed(Base):\n    def touch(self):\n        self.at = 1\ndef touch_all("
    (problem,) = problems_in(load, SESSIONS, "touch_all(self.sessions)", {"ITEM": "Base", "def touch_all(": sibling})
    assert "Desk.run calls time.time()" in problem


def test_a_handler_does_not_hide_the_method_of_a_record(load: Load) -> None:
    guests = "class Guest:\n    def touch(self): pass\nGUESTS = {'ann': Guest()}\ndef touch_all("
    body = "GUESTS.get(self.name, self.sessions[0]).touch()"
    (problem,) = problems_in(load, SESSIONS, body, {"ITEM": "Base", "def touch_all(": guests})
    assert "Desk.run calls time.time()" in problem


def test_the_search_runs_no_descriptor_of_a_record(load: Load) -> None:
    stamped = (
        "import dataclasses\nclass Label:\n    def __get__(self, record, cls):\n        return vars(record)['at']\n"
        "@dataclass\nclass Stamped:\n    at: float = dataclasses.field(default_factory=time.time)\n    label = Label()\n"
        "def touch_all("
    )
    body = "made = Stamped(**{})\nlabel = made.label\nmade.at = 1\ntouch_all(self.sessions)"
    (problem,) = problems_in(load, SESSIONS, body, {"ITEM": "Session", "def touch_all(": stamped})
    assert "Desk.run calls time.time()" in problem


# ---- handlers --------------------------------------------------------------------------------------------------------

HANDLERS = """
import logging, time, types
from functools import partial
from typing import ClassVar, Literal
log = logging.getLogger("desk")
class Event(Enum):
    SHIP = "ship"
    PAY = "pay"
def ship(desk, now=None):
    desk.at = now or time.time()
def pay(desk, now=None):
    desk.at = 0
class Shipper:
    def __call__(self, desk):
        ship(desk)
    def handle(self, desk):
        ship(desk)
class Rule(NamedTuple):
    name: str
    action: object
class Bus:
    def __init__(self):
        self.handlers = {"ship": [pay, ship]}
    def send(self, event, desk):
        for handler in self.handlers.get(event, []):
            handler(desk)
class Measured:
    def __init__(self, function):
        self.function, self.seconds = function, 0
    def __call__(self, desk):
        start = time.perf_counter()
        self.function(desk)
        self.seconds += time.perf_counter() - start
measured_pay, measured_ship = Measured(pay), Measured(ship)
def find(event):
    return CLOCKS[event]
def apply(handler):
    return handler()
def find_step(event):
    return BY_NAME[event]
def apply_step(handler, desk):
    handler(desk, desk.raft.now)
def name_of(handler):
    return handler.__name__
def dispatch(desk, event):
    BY_NAME[event](desk)
def dispatch_literal(desk, event: Literal["pay"]):
    BY_NAME[event](desk)
PAY = "pay"
BY_NAME = {"pay": pay, "ship": ship}
BY_EVENT = types.MappingProxyType({Event.PAY: pay, Event.SHIP: ship})
STEPS = [pay, ship]
RULES = (Rule("pay", pay), Rule("ship", ship))
OBJECTS, CLASSES, CLOCKS = {"ship": Shipper()}, {"ship": Shipper}, {"wall": lambda: time.time()}
BUILTINS = {"wall": time.time}
SHIPPER, BUS = Shipper(), Bus()
class Desk(Replicated):
    at: float = 0
    def _stamp(self):
        ship(self)
    def _ship(self):
        self._stamp()
    METHODS = {"ship": _ship}
    ANNOTATED: ClassVar[list] = [ship]
    @command
    def run(self, event: str) -> None:
        BODY
"""


@pytest.mark.parametrize(
    "body",
    [
        "BY_NAME[event](self)",
        "BY_NAME['ship'](self)",
        "BY_NAME.get(event, pay)(self)",
        "(BY_NAME.get(event) or pay)(self)",
        "BY_EVENT[Event(event)](self)",
        "handler = BY_NAME.get(event)\nif handler is not None:\n    handler(self)",
        "if handler := BY_NAME.get(event):\n    handler(self)",
        "for step in STEPS:\n    step(self)",
        "for number, step in enumerate(reversed(STEPS)):\n    step(self)",
        "[step(self) for step in BY_NAME.values()]",
        "for name, step in sorted(BY_NAME.items()):\n    step(self)",
        "for name, action in RULES:\n    action(self)",
        "for rule in RULES:\n    rule.action(self)",
        "STEPS[-1](self)",
        "self.METHODS[event](self)",
        "Desk.METHODS[event](self)",
        "type(self).METHODS[event](self)",
        "self.ANNOTATED[0](self)",
        "SHIPPER(self)",
        "measured_ship(self)",
        "OBJECTS[event](self)",
        "OBJECTS[event].handle(self)",
        "CLASSES[event]().handle(self)",
        "self.at = CLOCKS[event]()",
        "self.at = BUILTINS[event]()",
        "BUS.send(event, self)",
        "self.at = find(event)()",
        "self.at = apply(CLOCKS[event])",
        "dispatch(self, event)",
        "dispatch(self, 'pay')\ndispatch(self, 'ship')",
        "for name in ('pay', 'ship'):\n    BY_NAME[name](self)",
        "name = 'pay'\nname = event or name\nBY_NAME[name](self)",
    ],
)
def test_a_handler_that_reads_the_clock_gets_a_warning(load: Load, body: str) -> None:
    (problem,) = problems_in(load, HANDLERS, body)
    assert "Desk.run calls time.time()" in problem


@pytest.mark.parametrize(
    "body",
    [
        "BY_NAME['pay'](self)",
        "BY_NAME[PAY](self)",
        "BY_EVENT[Event.PAY](self)",
        "STEPS[0](self)",
        "measured_pay(self)",
        "BY_NAME[event](self, self.raft.now)",
        "handler = BY_NAME.get(event)\nif handler and callable(handler):\n    handler(self, self.raft.now)",
        "handler = BY_NAME[event]\nhandler = pay\nhandler(self)",
        "self.at = len(STEPS) + (event in BY_NAME) + len(sorted(BY_NAME))",
        "self.at = len(BY_NAME[event].__name__)",
        "for rule in RULES:\n    self.at = len(rule.name.upper())",
        "log.info('%s at %s', BY_NAME[event], CLOCKS[event]())",
        "BY_NAME = {'pay': pay}\nBY_NAME[event](self)",
        "name = 'pay'\nBY_NAME[name](self)",
        "for name in ('pay',):\n    BY_NAME[name](self)",
        "dispatch(self, 'pay')\ndispatch(self, event=PAY)",
        "dispatch_literal(self, event)",
        "BY_NAME[event](*(self, self.raft.now))",
        "find_step(event)(self, self.raft.now)",
        "apply_step(BY_NAME[event], self)",
        "partial(BY_NAME[event], now=self.raft.now)(self)",
        "self.at = len(name_of(CLOCKS[event]))",
    ],
)
def test_a_handler_that_cannot_read_the_clock_gets_no_warning(load: Load, body: str) -> None:
    assert problems_in(load, HANDLERS, body) == []


def test_a_duration_that_an_ordinary_method_of_a_callable_keeps_gets_a_warning(load: Load) -> None:
    edit = {"measured_pay, ": "    def tick(self):\n        self.seconds = time.time() - 1\nmeasured_pay, "}
    (problem,) = problems_in(load, HANDLERS, "measured_pay.tick()\nself.at = measured_pay.seconds", edit)
    assert "Desk.run calls time.time()" in problem


def test_a_handler_is_found_among_many_records_of_its_class(load: Load) -> None:
    edit = {'RULES = (Rule("pay", pay),': 'RULES = (*(Rule(str(n), None) for n in range(300)), Rule("pay", pay),'}
    assert len(problems_in(load, HANDLERS, "RULES[len(event)].action(self)", edit)) == 1


def test_a_table_of_plain_objects_is_read_once_for_each_class(load: Load) -> None:
    program = """
class Tag:
    pass
class Rule:
    def __init__(self, *parts):
        self.parts = list(parts)
RULES = [*(Rule(number) for number in range(400)), Rule(Tag()), Rule(len), Rule(max)]
def run():
    pass
"""
    module = load(program)
    attributes = Attributes([])
    scope = Scope(module.run, UNKNOWN, attributes)
    handlers = Handlers(scope, attributes, HandlerKeys(scope, [], {}))
    assert handlers.elements_of(ast.Name("RULES")) == [module.RULES[0], *module.RULES[-3:]]


def test_a_warning_names_every_command_that_reaches_its_line(load: Load) -> None:
    program = """
import time
def first(n):
    return second(n - 1) + time.time()
def second(n):
    return first(n) if n else 0
class Desk(Replicated):
    at: float = 0
    @command
    def begin(self) -> None:
        self.at = first(1)
    @command
    def cancel(self) -> None:
        self.at = 0
    @command
    def finish(self) -> None:
        self.at = first(2)
    @command
    def retry(self) -> None:
        BODY
"""
    (problem,) = problems_in(load, program, "self.at = second(1)")
    assert "Desk.begin calls time.time()" in problem
    assert problem.endswith("also reached from Desk.finish, Desk.retry")


# ---- types that read the clock ---------------------------------------------------------------------------------------

BOOKINGS = """
from pydantic import AwareDatetime, BaseModel, FutureDate, FutureDatetime, PastDate, PastDatetime
class Slot(BaseModel, validate_assignment=True):
    name: str = ""
    start: FutureDatetime | None = None #start
class Booking(BaseModel):
    slot: Slot
class Desk(Replicated):
    @command
    def run(self, slot: Slot, booking: Booking, at: datetime) -> None:
        BODY
"""


@pytest.mark.parametrize(
    "annotation",
    ["PastDatetime", "FutureDate", "PastDate", "list[FutureDate]", "Annotated[datetime, FutureDatetime()]"],
)
def test_each_type_that_reads_the_clock_gets_a_warning(load: Load, annotation: str) -> None:
    (problem,) = problems_in(load, BOOKINGS, "Slot(start=at)", {"start: FutureDatetime": f"start: {annotation}"})
    assert "validates Slot.start" in problem


@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("fields = slot.model_dump()\nSlot.model_validate(fields)", 1),
        ("Booking(**booking.model_dump())", 1),
        ("Booking(slot=slot.model_dump())", 1),
        ("slot.start = at", 1),
        ("self.slot = slot", 0),
        ("Slot(name='')", 0),
        ("Slot(start=None)", 0),
        ("Slot(**slot.model_dump(exclude={'start'}))", 0),
        ("fields = slot.model_dump()\nfields['start'] = None\nSlot(**fields)", 0),
        ("Booking(slot=slot)", 0),
        ("Slot.model_construct(start=at)", 0),
        ("slot.model_copy(update={'start': at})", 0),
        ("slot.name = ''\nslot.start = None", 0),
    ],
)
def test_a_future_time_gets_a_warning_only_where_it_is_validated(load: Load, body: str, count: int) -> None:
    assert len(problems_in(load, BOOKINGS, body)) == count


@pytest.mark.parametrize("edit", [{"start: FutureDatetime": "start: datetime"}, {"#start": "# raftify: ignore[call]"}])
def test_the_advice_for_a_future_time_keeps_the_schema(load: Load, edit: dict[str, str]) -> None:
    before, after = (versions_of(load(BOOKINGS, {"BODY": "Slot(start=at)"}, one).Desk)[1] for one in ({}, edit))
    assert "Declare Slot.start as datetime" in find_calls(before)[0].advice
    assert find_calls(after) == []
    assert after.described() == before.described()


# ---- cached properties -----------------------------------------------------------------------------------------------

TARIFFS = """
from functools import cached_property
from pydantic import BaseModel
class Tariff(BaseModel):
    name: str = ""
    net: int = 100
    def _tax(self):
        return self.net // 5
    @cached_property
    def tax(self) -> int:
        return self._tax()
    #method
def forget(model):
    for name in model.__dict__.keys() - Tariff.model_fields.keys():
        del model.__dict__[name]
class Desk(Replicated):
    tariffs: dict[str, Tariff]
    rows: Table[str, Tariff]
    @query
    def quote(self) -> int:
        return self.tariffs["a"].tax
    def _find(self):
        return self.tariffs["a"]
    @command
    def run(self, changes: dict[str, int], given: Tariff) -> None:
        tariff = self.tariffs["a"]
        BODY
"""
COPY = "self.tariffs['a'] = tariff.model_copy(update={'net': 1})"


@pytest.mark.parametrize(
    "body",
    [
        COPY,
        "tariff.model_copy(update=changes, deep=True)",
        "update = dict(net=1)\nself._find().model_copy(update=update)",
        "copy = tariff.model_copy()\ncopy.net = 1",
    ],
)
def test_a_copy_that_outdates_a_cached_property_gets_a_warning(load: Load, body: str) -> None:
    (problem,) = problems_in(load, TARIFFS, body)
    assert "cached_property Tariff.tax" in problem


@pytest.mark.parametrize(
    ("body", "edit"),
    [
        ("self.tariffs['a'] = Tariff(net=tariff.tax)", {}),
        ("tariff.model_copy(deep=True)", {}),
        ("Tariff.model_validate(tariff.model_copy(update={'net': 1}).model_dump())", {}),
        ("copy = tariff.model_copy(update={'net': 1})\nTariff(**copy.model_dump())", {}),
        ("tariff.model_copy(update={'name': ''})", {}),
        (f"{COPY}\nself.tariffs['a'].__dict__.pop('tax', None)", {}),
        ("given.model_copy(update={'net': 1})", {}),
        ("row = self.rows['a']\nrow.model_copy(update={'net': 1})", {}),
        ("Tariff().model_copy(update={'net': 1})", {}),
        ("return tariff.model_copy(update={'net': 1})", {}),
        ("tariff.model_copy(update=self.new_name())", {}),
        ("forget(tariff.model_copy(update={'net': 1}))", {}),
        (COPY, {'["a"].tax': '["a"].net'}),
        (COPY, {"@cached_property": "@property"}),
        (COPY, {"tariffs: dict": "tariffs: Table"}),
        (COPY, {"#method": "def model_copy(self, update): return Tariff(**dict(self) | update)"}),
    ],
)
def test_a_cached_property_that_stays_right_gets_no_warning(load: Load, body: str, edit: dict[str, Any]) -> None:
    assert problems_in(load, TARIFFS, body, edit) == []


def test_the_dump_of_a_copy_has_the_outdated_value_of_a_computed_field(load: Load) -> None:
    edit = {
        "import BaseModel": "import BaseModel, computed_field",
        "@cached_property": "@computed_field\n    @cached_property",
    }
    assert len(problems_in(load, TARIFFS, "tariff.model_copy(update={'net': 1}).model_dump()", edit)) == 1
