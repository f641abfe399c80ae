"""URLs, secrets, paths, flags, `frozendict`, extra attributes and unions of models come back as they were stored."""

import json
import traceback
from datetime import datetime
from pathlib import Path
from typing import Annotated, Literal, TypedDict

import msgspec
import pytest
from pydantic import AfterValidator, AnyUrl, HttpUrl, SecretStr, create_model

from raftify_ffi import Datastore, InvalidArgument, Json, Replicated, Table, command
from raftify_ffi._admin.stored_field import StoredField
from raftify_ffi._classes.definition.description import describe_method
from raftify_ffi._classes.definition.replicated import layout_of, signature_of
from raftify_ffi._datastore.admin.schema_check import ValueCheck
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._values.json.json_text import json_line, parse_json
from raftify_ffi._values.types.annotations import analyze_type
from raftify_ffi.cli._calls import _read, values_of
from support.replicated.datastores import Pair
from support.replicated.digest_passes import differences
from support.replicated.models import described
from support.replicated.object_types import (
    CASES,
    HOME,
    MEETING,
    PASSWORD,
    Access,
    Account,
    Cat,
    Dog,
    Draft,
    Event,
    Kind,
    Level,
    Mode,
    Saved,
    Site,
)
from support.replicated.replica import Replica, holder_of

cases = pytest.mark.parametrize(("annotation", "value"), CASES)


Webhook = create_model("Webhook", url=Annotated[HttpUrl, AfterValidator(lambda url: str(url))])


def datastore_of(annotation):
    class Store(Datastore):
        rows: Table[int, annotation]

        @command
        def put(self, value: annotation) -> None:
            self.rows[0] = value

        @command
        def get(self) -> annotation:
            return self.rows[0]

    return Store


@cases
async def test_a_value_is_the_same_as_an_argument_a_row_and_a_result(annotation, value):
    store = datastore_of(annotation)
    pair = Pair(store)
    pair.call(store.put, value)
    await pair.restart(store)

    assert pair.state.rows[0] == value
    assert described(pair.call(store.get)) == described(value)


@cases
async def test_a_value_survives_the_snapshot_of_a_deterministic_class(annotation, value):
    holder = holder_of(annotation)
    first, restarted = Replica(holder, format=NEWEST_FORMAT), Replica(holder, format=NEWEST_FORMAT)
    for replica in (first, restarted):
        replica.call(holder.put, value)
    await restarted.restart()

    assert described(restarted.state.values["a"]) == described(value)
    assert await differences(first.machine.digest, restarted.machine.digest) == []


@cases
def test_an_exported_row_is_imported_as_it_was(annotation, value):
    rows = layout_of(datastore_of(annotation)).tables["rows"]
    form = StoredField("rows", rows.stored).with_secrets().value

    imported = form.from_json(parse_json(json_line(form.to_json(rows.encode(value)))))
    assert described(rows.decode(ValueCheck("rows", rows.stored).checked(imported))) == described(value)


@pytest.mark.parametrize(
    ("annotation", "typed", "value"),
    [
        (HttpUrl, "https://example.org", HttpUrl("https://example.org/")),
        (SecretStr, "123", SecretStr("123")),
        (Access, "3", Access(3)),
        (frozendict[str, Path], '{"a": "b"}', frozendict(a=Path("b"))),
        (Cat | Dog, '{"kind": "dog"}', Dog(kind=Kind.DOG)),
        (Saved | Draft, '{"__model__": "Draft", "name": "a"}', Draft(name="a")),
        (Event, '{"model_extra": {"a": 1}}', Event(a=1)),
    ],
)
def test_the_cli_passes_a_value_and_shows_a_result_that_it_accepts_again(annotation, typed, value):
    store = datastore_of(annotation)
    pair = Pair(store)
    put, get = (describe_method(one.name, "command", signature_of(one)) for one in (store.put, store.get))

    def call_put(arguments, named):
        values = values_of(put, arguments, named)
        pair.commit(pair.leader.interface.beginning("put") + msgspec.msgpack.encode(values))
        assert pair.state.rows[0] == value

    call_put([typed], None)
    (result,) = pair.commit(pair.encode(store.get))
    call_put([], json.dumps({"value": _read(get, result)}))


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (HttpUrl, f"ftp://ann:{PASSWORD}@example.org", "invalid HttpUrl"),
        (AnyUrl, HOME, "HttpUrl, which would be restored as a different type"),
        (tuple[str, Path], (SecretStr(PASSWORD), Path()), "SecretStr, which would be restored as a different type"),
        (Path, SecretStr(PASSWORD), "SecretStr, which would be restored as a different type"),
        (SecretStr, SecretStr(7), "Expected `str`"),
        (Event, Event(tags={"a"}), "Json cannot hold set"),
        (Mode, 4, "invalid value 4"),
        (Literal[Kind.CAT], Kind.DOG, "Kind.DOG.* is not a value of its type; use one of Kind.CAT"),
        (Site, Site.model_construct(home="nowhere"), "invalid HttpUrl"),
        (Site, Site.model_construct(home=HOME), "HttpUrl, which would be restored as a different type"),
        (Webhook, Webhook(url=HOME), r"write `HttpUrl\(value\)`, or if a validator converts it.* in Webhook.url"),
        (Saved | Draft, create_model("Other", __base__=Draft)(name="a"), "__model__"),
    ],
)
def test_a_value_that_would_come_back_changed_is_rejected(annotation, value, reason):
    store = datastore_of(annotation)
    with pytest.raises(InvalidArgument, match=reason) as as_argument:
        Pair(store).call(store.put, value)
    with pytest.raises(TypeError, match=reason) as as_row:
        layout_of(store).tables["rows"].encode(value)
    assert PASSWORD not in f"{as_argument.value} {as_row.value}"


def test_a_string_becomes_a_url_in_a_default_and_in_a_dict():
    model = create_model("Model", url=(HttpUrl, str(HOME)))
    store = datastore_of(model)
    pair = Pair(store)
    for value in (model(), {"url": str(HOME)}):
        pair.call(store.put, value)
        assert pair.state.rows[0].url == HOME


Login = create_model("Login", level=Level, password=SecretStr | None, closed=(datetime, ""))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (tuple[Level, SecretStr], (SecretStr(PASSWORD), SecretStr("a"))),
        (tuple[Literal["a"], Path], (SecretStr(f"{PASSWORD} - at `$\n{PASSWORD}"), Path())),
        (tuple[set[Level], datetime, Path], ({SecretStr(PASSWORD)}, MEETING, Path())),
        (Cat | Dog, Dog.model_construct(kind=SecretStr(PASSWORD))),
        (Login, Login.model_construct(level=SecretStr(PASSWORD), password=None)),
        (tuple[Level, Account], (SecretStr(PASSWORD), Account())),
    ],
)
def test_a_secret_in_place_of_a_choice_stays_hidden(annotation, value):
    store, holder = datastore_of(annotation), holder_of(annotation)
    replica = Replica(holder, format=NEWEST_FORMAT)
    replica.state.values["a"] = value

    for attempt in (
        lambda: Pair(store).call(store.put, value),
        lambda: layout_of(store).tables["rows"].encode(value),
        lambda: replica.call(holder.get),
    ):
        with pytest.raises(Exception, match=r"is hidden because it may be a secret|holds its default") as caught:
            attempt()
        assert PASSWORD not in "".join(traceback.format_exception(caught.value))


def test_a_secret_does_not_become_a_plain_argument():
    class Desk(Datastore):
        @command
        def sign_up(self, name: str, password: SecretStr) -> None:
            pass

    with pytest.raises(InvalidArgument, match="name contains SecretStr, which would be restored as a different type"):
        Pair(Desk).call(Desk.sign_up, SecretStr(PASSWORD), SecretStr("ann"))


@pytest.mark.parametrize(
    ("annotation", "reason"),
    [
        (HttpUrl | str, "HttpUrl is stored like another value of its union"),
        (Path | SecretStr, "is stored like another value"),
        (Access | int, "Access is stored like another value"),
        (Literal[Kind.CAT, "cat"], "is stored like another value"),
        (Literal[Level.LOW] | str, r"Literal\[LOW\] is stored like another value"),
        (Annotated[Path, msgspec.Meta(max_length=3)], "cannot constrain a path"),
        (Draft | dict[str, int] | None, "Draft and dict are both stored as maps.*an optional field for each"),
        (Draft | Saved | TypedDict("Keys", {"id": int}), "Draft and Keys are both stored as maps"),
        (list[Draft] | list[str], r"more than one array-like.*`list\[support.replicated.object_types.Draft\] "),
        (Draft | Json, "Draft and Json are both stored as maps"),
        (dict[SecretStr, int], "a dict key cannot contain a secret"),
        (Draft | create_model("Draft", id=int), 'have the same name.*__model__ = "OtherName"'),
    ],
)
def test_a_type_whose_values_could_be_confused_is_rejected(annotation, reason):
    with pytest.raises(TypeError, match=f"Holder.*{reason}"):
        holder_of(annotation)


def test_a_new_member_of_a_flag_changes_the_type_of_a_deterministic_class():
    assert analyze_type(Mode).text == "Flag[1 | 2]"


def test_a_member_as_the_default_of_a_string_is_converted_as_before():
    model = create_model("Model", __config__={"use_enum_values": True}, kind=(str, Kind.CAT))
    store = datastore_of(model)
    pair = Pair(store)
    pair.call(store.put, model())
    assert type(pair.state.rows[0].kind) is str


def test_a_class_without_such_types_rejects_their_values_as_before():
    class Desk(Replicated):
        @command
        def draft(self) -> Draft:
            return Draft.model_construct(name=Path("a"))

    with pytest.raises(Exception, match="Encoding objects of type PosixPath is unsupported"):
        Replica(Desk).call(Desk.draft)


async def test_replicas_that_differ_only_in_a_secret_are_told_apart():
    holder = holder_of(frozendict[str, SecretStr])
    first, second = Replica(holder, format=NEWEST_FORMAT), Replica(holder, format=NEWEST_FORMAT)
    first.call(holder.put, frozendict(a=SecretStr("a")))
    second.call(holder.put, frozendict(a=SecretStr("b")))

    assert await differences(first.machine.digest, second.machine.digest)
