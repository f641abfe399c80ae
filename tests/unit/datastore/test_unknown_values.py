"""What a release does with the fields and values in a row that another release has added."""

import copy
import enum
import pickle
from dataclasses import asdict, field, make_dataclass, replace
from datetime import datetime
from typing import Annotated, Literal, NamedTuple, TypedDict
from uuid import uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from msgspec import Meta, msgpack

from raftify_ffi import ApplyError, Json, Refused, Table
from raftify_ffi._datastore.commands import draft
from raftify_ffi._datastore.commands.draft import Draft
from support.replicated.row_releases import Deployment, release


def record(name, *fields, frozen=False):
    return make_dataclass(name, fields, frozen=frozen)


def users_of(row, **keywords):
    return release({"users": Table[str, row], "archive": Table[str, row]}, **keywords)


def rolled_back(old, new, fill):
    """The new release has filled the state and follows, and the old one leads."""
    deployment = Deployment(new)
    deployment.run(fill)
    deployment.lead(old)
    return deployment


def upgraded(old, new, fill):
    deployment = Deployment(old)
    deployment.run(fill)
    deployment.lead(new)
    deployment.run(lambda desk: None)
    deployment.follow(new)
    return deployment


def put(key, row):
    return lambda desk: desk.users.__setitem__(key, row)


def rejection_of(deployment, body):
    length = len(deployment.log)
    with pytest.raises(Refused) as raised:
        deployment.run(body)
    error = raised.value
    assert (error.code, error.retryable, error.committed) == ("raftify.unknown_value", True, False)
    assert len(deployment.log) == length
    return error


OldUser = record("User", ("name", str))
NewUser = record("User", ("name", str), ("nick", str, ""))


def with_nicks(old=OldUser, **keywords):
    rows = {"ann": NewUser("Ann", "A"), "bob": NewUser("Bob", "B"), "cy": NewUser("Cy")}
    return rolled_back(users_of(old, **keywords), users_of(NewUser), lambda desk: desk.users.update(rows))


# ---- old rows --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("later", ["changed", field(default_factory=lambda: uuid4().hex), field()])
def test_an_old_row_has_the_default_that_its_field_was_added_with(later):
    Added = record("User", ("name", str), ("nick", str, "first"))
    deployment = upgraded(users_of(OldUser), users_of(Added), put("ann", OldUser("Ann")))

    Later = record("User", ("name", str), ("nick", str, later))
    deployment.lead(users_of(Later))
    assert deployment.leader.state.users["ann"] == Later("Ann", "first")

    deployment.run(lambda desk: setattr(desk.users["ann"], "name", "Anne"))
    assert deployment.state.users["ann"] == Added("Anne", "first")


@pytest.mark.parametrize(
    ("wrap_type", "wrap", "unwrap"),
    [
        (lambda user: user, lambda user: user, lambda row: row),
        (lambda user: user | None, lambda user: user, lambda row: row),
        (lambda user: dict[str, list[user]] | int, lambda user: {"a": [user]}, lambda row: row["a"][0]),
        (lambda user: tuple[int, user], lambda user: (1, user), lambda row: row[1]),
        (lambda user: record("Team", ("lead", user)), lambda user: {"lead": user}, lambda row: row.lead),
        (
            lambda user: TypedDict("Team", {"lead": user, "deputy": user}, total=False),
            lambda user: {"lead": user},
            lambda row: row["lead"],
        ),
    ],
)
def test_the_dataclass_of_an_old_row_has_the_added_attribute_itself(wrap_type, wrap, unwrap):
    deployment = upgraded(users_of(wrap_type(OldUser)), users_of(wrap_type(NewUser)), put("a", wrap(OldUser("Ann"))))
    assert vars(unwrap(deployment.state.users["a"])) == {"name": "Ann", "nick": ""}


def test_a_default_that_only_the_class_holds_is_stored_if_it_is_not_the_recorded_one():
    Later = record("User", ("name", str), ("nick", str, "changed"))
    deployment = rolled_back(users_of(Later), users_of(NewUser), lambda desk: None)

    deployment.run(put("ann", msgspec.convert({"name": "Ann"}, Later)))
    assert deployment.state.users["ann"].nick == "changed"


@pytest.mark.parametrize("define", [make_dataclass, msgspec.defstruct])
def test_post_init_sees_the_recorded_default_and_cannot_change_it(define):
    def derive(self):
        seen.append(self.nick)
        self.nick = self.nick or self.name

    seen = []
    Old = define("User", [("name", str)])
    New = define("User", [("name", str), ("nick", str, "")], namespace={"__post_init__": derive})
    deployment = upgraded(users_of(Old), users_of(New), put("ann", Old("Ann")))

    assert deployment.state.users["ann"].nick == ""
    assert set(seen) == {""}


def test_old_rows_do_not_share_a_mutable_default():
    class Old(NamedTuple):
        name: str

    class User(NamedTuple):
        name: str
        tags: list[str] = []  # noqa: RUF012

    deployment = upgraded(users_of(Old), users_of(User), lambda desk: desk.users.update(a=Old("a"), b=Old("b")))
    deployment.run(lambda desk: desk.users["a"].tags.append("new"))

    assert [row.tags for row in deployment.state.users.values()] == [["new"], []]


def test_reading_old_rows_in_a_command_logs_none_of_them():
    Old = record("User", ("tags", set[int]))
    New = record("User", ("tags", set[int]), ("nick", str, ""))
    deployment = upgraded(users_of(Old), users_of(New), put("ann", Old({1})))

    deployment.run(lambda desk: desk.users["ann"])
    assert b"ann" not in deployment.log[-1]


def test_a_release_that_declares_every_field_uses_the_ordinary_types():
    deployment = upgraded(users_of(OldUser), desk := users_of(NewUser), put("ann", OldUser("Ann")))

    assert deployment.leader.state.users.declared is desk().users.declared
    assert deployment.leader._binding.new_draft is Draft


def test_a_table_with_another_recorded_default_gets_the_values_of_the_rows_that_it_is_assigned():
    Other = record("User", ("name", str), ("nick", str, "other"))
    new = release({"users": Table[str, NewUser], "archive": Table[str, Other]})
    deployment = upgraded(users_of(OldUser), new, put("ann", OldUser("Ann")))

    deployment.run(lambda desk: setattr(desk, "archive", desk.users))
    assert deployment.state.archive["ann"] == Other("Ann", "")


async def test_a_migration_keeps_the_recorded_defaults_and_drops_retired_values():
    def desk(user, **keywords):
        return release({"users": Table[str, user], "owner": user | None}, {"owner": None}, **keywords)

    def fill(desk):
        desk.users["ann"] = desk.owner = First("Ann", "retired")

    First = record("User", ("name", str), ("old", str, ""), frozen=True)
    Second = record("User", ("name", str), ("nick", str, "first"), frozen=True)
    Third = record("User", ("name", str), ("nick", str, "changed"), frozen=True)
    deployment = upgraded(desk(First), second := desk(Second, retired=["User.old"]), fill)
    await deployment.restart(desk(Third, version=2, before=second))

    await deployment.upgrade(2)
    deployment.run(lambda desk: None)

    assert deployment.state.users["ann"] == deployment.state.owner == Third("Ann", "first")
    assert [msgpack.decode(row) for _, row in deployment.state.users.entries()] == [{"name": "Ann", "nick": "first"}]
    await deployment.assert_equal()


# ---- unknown fields --------------------------------------------------------------------------------------------------


def rename_all(desk):
    for user in desk.users.values():
        user.name += "!"


def replace_twice(desk):
    ann = desk.users["ann"]
    desk.users["ann"] = replace(ann, name="first")
    desk.users["ann"] = replace(ann, name=desk.users["cy"].name)


def archive_ordinary_rows(desk):
    for key, user in desk.users.items():
        if user.name == "Cy":
            desk.archive[key] = desk.users.pop(key)


def delete_and_insert(desk):
    del desk.users["ann"]
    desk.users["ann"] = OldUser("New")


def swap_tables_and_rename(desk):
    ann = desk.users["ann"]
    desk.users, desk.archive = desk.archive, desk.users
    ann.name = "Anne"
    desk.users, desk.archive = desk.archive, desk.users


@pytest.mark.parametrize(
    ("body", "changed"),
    [
        (rename_all, {"ann": ("Ann!", "A"), "bob": ("Bob!", "B"), "cy": ("Cy!", "")}),
        (replace_twice, {"ann": ("Cy", "A")}),
        (archive_ordinary_rows, {"cy": None}),
        (delete_and_insert, {"ann": ("New", "")}),
        (swap_tables_and_rename, {"ann": ("Anne", "A")}),
        (put("cy", OldUser("New")), {"cy": ("New", "")}),
        (put("dan", OldUser("Dan")), {"dan": ("Dan", "")}),
        (lambda desk: desk.users.update(ann={"name": desk.users["ann"].name + "e"}), {"ann": ("Anne", "A")}),
        (lambda desk: desk.users.clear(), dict.fromkeys(["ann", "bob", "cy"])),
        (lambda desk: setattr(desk, "users", {"cy": OldUser("New")}), {"ann": None, "bob": None, "cy": ("New", "")}),
    ],
)
def test_an_older_release_does_its_ordinary_work(body, changed):
    deployment = with_nicks()
    deployment.run(body)

    rows = {"ann": ("Ann", "A"), "bob": ("Bob", "B"), "cy": ("Cy", "")} | changed
    assert dict(deployment.state.users) == {key: NewUser(*row) for key, row in rows.items() if row}


def replace_all(desk):
    for key, user in desk.users.items():
        desk.users[key] = replace(user)


def overwrite_with_other_row(desk):
    desk.users["ann"]
    desk.users["ann"] = desk.users.pop("cy")


def delete_and_insert_again(desk):
    desk.users["ann"] = desk.users.pop("ann")


def swallow_the_rejection(desk):
    try:
        desk.users["ann"] = OldUser("New")
    except Exception:
        del desk.users["ann"]


def raise_another_error(desk):
    try:
        desk.users["ann"] = OldUser("New")
    except Exception as error:
        raise ValueError("failed") from error


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (put("ann", OldUser("New")), "overwrites Desk.users['ann'] without reading it"),
        (lambda desk: desk.users.update(x=desk.users.pop("ann")), "from Desk.users['ann'] to Desk.users['x']"),
        (lambda desk: desk.archive.update(desk.users), "from Desk.users['ann'] to Desk.archive['ann']"),
        (lambda desk: desk.archive.update(x=replace(desk.users["bob"])), "a new User in Desk.archive['x'], which may"),
        (
            replace_all,
            "a new User in Desk.users['bob'], which may be a copy of one that it has read in Desk.users['ann']",
        ),
        (overwrite_with_other_row, "overwrites Desk.users['ann'] with another row"),
        (delete_and_insert_again, "moves or copies a User"),
        (lambda desk: setattr(desk, "users", {"bob": OldUser("New")}), "overwrites Desk.users['bob']"),
        (lambda desk: setattr(desk, "users", dict(desk.users)), "moves or copies a User"),
        (swallow_the_rejection, "without reading it"),
        (raise_another_error, "without reading it"),
    ],
)
def test_an_older_release_rejects_a_write_that_could_lose_a_value(body, problem):
    error = rejection_of(with_nicks(), body)

    assert problem in error.text
    assert "does not declare User.nick" in error.text
    assert 'retired=["User.nick"]' in error.text
    assert error.data == {"field": "User.nick"}


@pytest.mark.parametrize("body", [put("ann", OldUser("New")), replace_all, overwrite_with_other_row])
def test_a_retired_value_causes_no_rejection_and_stays_in_the_rows_that_are_changed_in_place(body):
    deployment = with_nicks(retired=["User.nick"])
    deployment.run(rename_all)
    assert deployment.state.users["bob"] == NewUser("Bob!", "B")

    deployment.run(body)
    assert deployment.state.users["ann"].nick in ("A", "")


def test_a_default_that_has_gained_a_field_since_is_still_the_default():
    def user(address):
        return record("User", ("name", str), ("home", address, address()))

    first = record("Address", ("city", str, ""), frozen=True)
    Newest = user(record("Address", ("city", str, ""), ("zip", str, ""), frozen=True))
    deployment = upgraded(users_of(user(first)), users_of(Newest), lambda desk: None)
    deployment.run(put("ann", Newest("Ann")))

    deployment.lead(users_of(OldUser))
    deployment.run(put("ann", OldUser("New")))
    assert deployment.state.users["ann"] == Newest("New")


def test_the_unset_fields_of_a_model_survive():
    Old = pydantic.create_model("User", name=(str, ...), age=(int, 0))
    New = pydantic.create_model("User", name=(str, ...), age=(int, 0), nick=(str, ""), city=(str, ""))
    deployment = rolled_back(users_of(Old), users_of(New), put("ann", New(name="Ann", nick="")))
    assert deployment.leader.state.users["ann"].model_fields_set == {"name"}

    deployment.run(lambda desk: desk.users.update(ann=desk.users["ann"].model_copy(update={"age": 3})))
    deployment.run(put("bob", Old(name="Bob")))
    assert [row.model_fields_set for row in deployment.state.users.values()] == [{"name", "age", "nick"}, {"name"}]


@pytest.mark.parametrize("array_like", [False, True])
def test_a_field_is_kept_in_its_own_member_of_a_tagged_union(array_like):
    def member(name, *added):
        return msgspec.defstruct(name, [("at", int), *added], tag=True, array_like=array_like)

    OldPaid, Sent, Paid = member("Paid"), member("Sent"), member("Paid", ("fee", int, 0))
    new = users_of(list[Paid | Sent])
    deployment = rolled_back(users_of(list[OldPaid | Sent]), new, put("a", [Paid(1, fee=5), Sent(2), Paid(3, fee=7)]))

    def change(desk):
        events = desk.users["a"]
        events[:] = [Sent(4), events[2], events[1]]

    deployment.run(change)
    assert deployment.state.users["a"] == [Sent(4), Paid(3, fee=7), Sent(2)]


OldItem = record("Item", ("sku", str), frozen=True)
NewItem = record("Item", ("sku", str), ("note", str, ""), frozen=True)


def test_items_that_look_equal_keep_their_own_values():
    items = [NewItem("x", "first"), NewItem("x", "second")]
    deployment = rolled_back(users_of(list[OldItem]), users_of(list[NewItem]), put("a", items))

    deployment.run(lambda desk: desk.users["a"].reverse())
    assert deployment.state.users["a"] == items[::-1]

    rejection_of(deployment, lambda desk: desk.users["a"].__setitem__(0, OldItem("x")))


def test_a_set_whose_items_look_equal_can_be_read_but_not_changed():
    items = {NewItem("x"), NewItem("x", "note")}
    deployment = rolled_back(users_of(set[OldItem]), users_of(set[NewItem]), put("a", items))

    deployment.run(lambda desk: desk.users["a"])
    assert "look equal" in rejection_of(deployment, lambda desk: desk.users["a"].add(OldItem("y"))).text
    assert deployment.state.users["a"] == items


def test_a_key_of_a_dict_keeps_its_trailing_items():
    class Old(NamedTuple):
        x: int

    class Cell(NamedTuple):
        x: int
        layer: int = 0

    deployment = rolled_back(users_of(dict[Old, int]), users_of(dict[Cell, int]), put("a", {Cell(1, 5): 1, Cell(2): 2}))
    deployment.run(lambda desk: desk.users["a"].update({Old(1): 10, Old(3): 30}))

    assert deployment.state.users["a"] == {Cell(1, 5): 10, Cell(2): 2, Cell(3): 30}


def test_a_copy_of_one_field_does_not_inherit_from_another_of_its_class():
    def order(item):
        return record("Order", ("gift", item), ("main", item))

    New = order(NewItem)
    deployment = rolled_back(users_of(order(OldItem)), users_of(New), put("a", New(NewItem("x", "note"), NewItem("y"))))

    rejection_of(deployment, lambda desk: setattr(desk.users["a"], "gift", replace(desk.users["a"].main)))


def with_lead():
    Old, New = (record("Team", ("lead", user), ("size", int)) for user in (OldUser, NewUser))
    return rolled_back(users_of(Old), users_of(New), put("a", New(NewUser("Ann", "A"), 1)))


def test_another_record_in_a_field_of_a_row_does_not_inherit_the_values_of_the_previous_one():
    error = rejection_of(with_lead(), lambda desk: setattr(desk.users["a"], "lead", OldUser("Bob")))
    assert error.data == {"field": "User.nick"}


def test_an_unchanged_record_keeps_its_values_in_a_row_that_is_rebuilt():
    deployment = with_lead()
    deployment.run(lambda desk: desk.users.update(a=asdict(desk.users["a"]) | {"size": 2}))
    assert asdict(deployment.state.users["a"]) == {"lead": {"name": "Ann", "nick": "A"}, "size": 2}


def test_an_item_is_not_replaced_by_its_copy_in_two_writes():
    def rename(desk):
        (item,) = desk.users["a"]
        desk.users["a"] += (replace(item, sku="y"),)
        desk.users["a"] = desk.users["a"][1:]

    new = users_of(tuple[NewItem, ...])
    rejection_of(rolled_back(users_of(tuple[OldItem, ...]), new, put("a", (NewItem("x", "note"),))), rename)


def test_a_record_is_not_moved_into_another_type():
    def desk(user):
        return release({"users": Table[str, user], "events": Table[str, list[Json]]})

    def append(desk):
        desk.events["log"].append(desk.users.pop("ann"))

    def fill(desk):
        desk.users["ann"], desk.events["log"] = {"name": "Ann", "nick": "A"}, []

    class Old(TypedDict):
        name: str

    class New(Old, total=False):
        nick: str

    deployment = rolled_back(desk(Old), desk(New), fill)

    rejection_of(deployment, append)
    rejection_of(deployment, lambda desk: desk.events.update(new=[desk.users.pop("ann")]))


def test_a_table_is_not_assigned_to_one_whose_rows_lack_the_field():
    new = release({"users": Table[str, NewUser], "archive": Table[str, OldUser]})
    deployment = rolled_back(users_of(OldUser), new, put("ann", NewUser("Ann", "A")))

    assert (
        "copies Desk.users['ann']" in rejection_of(deployment, lambda desk: setattr(desk, "archive", desk.users)).text
    )
    rejection_of(deployment, lambda desk: desk.archive.update(ann=replace(desk.users["ann"])))


def test_a_row_that_is_read_beyond_the_limit_of_held_rows_is_not_overwritten(monkeypatch):
    deployment = rolled_back(users_of(OldItem), users_of(NewItem), put("a", NewItem("x", "note")))
    monkeypatch.setattr(draft, "_IMMUTABLE_SHARE", 0)

    rejection_of(deployment, lambda desk: desk.users.update(a=replace(desk.users["a"])))
    rejection_of(deployment, lambda desk: desk.users.update(b=desk.users.pop("a")))


def test_a_retired_field_in_the_middle_of_an_array_keeps_its_position():
    class Old(NamedTuple):
        x: int
        old: int = 7

    class Point(NamedTuple):
        x: int
        y: int = 0

    deployment = Deployment(users_of(Old))
    deployment.run(put("a", Old(1, 2)))
    deployment.lead(users_of(Point, retired=["Point.old"]))
    assert deployment.leader.state.users["a"] == Point(1, 0)

    deployment.run(lambda desk: desk.users.update(a=desk.users["a"]._replace(y=3), b=Point(4, 5)))
    assert dict(deployment.leader.state.users) == {"a": Point(1, 3), "b": Point(4, 5)}
    assert dict(deployment.state.users) == {"a": Old(1, 2), "b": Old(4, 7)}


def test_a_copy_of_a_table_keeps_its_stored_type():
    deployment = rolled_back(users_of(Literal["a"] | None), users_of(Literal["a", "b"] | None), put("k", "b"))
    table = deployment.leader.state.users

    for copied in (copy.deepcopy(table), pickle.loads(pickle.dumps(table))):
        with pytest.raises(Refused, match="holds the value 'b'"):
            copied["k"]


# ---- fields that are not tables --------------------------------------------------------------------------------------


def with_featured_item():
    def desk(item):
        fields = {"users": Table[str, item], "featured": item | None, "spare": item | None}
        return release(fields, {"featured": None, "spare": None})

    def fill(desk):
        desk.featured, desk.users["a"] = NewItem("x", "field"), NewItem("y", "row")

    return rolled_back(desk(OldItem), desk(NewItem), fill)


def test_a_field_keeps_its_unknown_values_through_the_commands_of_a_batch():
    def extend(desk):
        desk.featured = replace(desk.featured, sku=desk.featured.sku + "+")

    deployment = with_featured_item()
    verdicts = deployment.run_batch(extend, extend, lambda desk: setattr(desk, "featured", OldItem("z")), extend)

    assert [isinstance(one, Refused) for one in verdicts] == [False, False, True, False]
    assert deployment.state.featured == NewItem("x+++", "field")


@pytest.mark.parametrize(
    "body",
    [
        lambda desk: setattr(desk, "featured", OldItem("z")),
        lambda desk: setattr(desk, "spare", desk.featured),
        lambda desk: setattr(desk, "spare", desk.users.pop("a")),
        lambda desk: setattr(desk, "spare", replace(desk.users["a"])),
        lambda desk: desk.users.update(b=desk.featured),
        lambda desk: desk.users.update(b=replace(desk.featured)),
    ],
)
def test_a_value_is_not_moved_into_a_field_or_out_of_it(body):
    assert rejection_of(with_featured_item(), body).data == {"field": "Item.note"}


def test_a_field_with_unknown_values_blocks_no_command_that_does_not_read_it():
    deployment = with_featured_item()
    deployment.run(put("b", OldItem("z")))
    assert deployment.state.users["b"] == NewItem("z")


# ---- new enum members, Literal values and None -----------------------------------------------------------------------


class OldColor(enum.Enum):
    RED = "red"
    OTHER = "other"

    @classmethod
    def _missing_(cls, value):
        return cls.OTHER


Color = enum.Enum("Color", {"RED": "red", "OTHER": "other", "BLUE": "blue"})


@pytest.mark.parametrize(
    ("old", "new", "known", "unknown", "text"),
    [
        (OldColor, Color, "red", Color.BLUE, "Desk.users[…].value holds the value 'blue'"),
        (dict[OldColor, int], dict[Color, int], {"red": 1}, {Color.BLUE: 1}, "value[…] holds the value 'blue'"),
        (set[OldColor], set[Color], {"red"}, {Color.RED, Color.BLUE}, "holds the value 'blue'"),
        (Literal[1], Literal[1, 2], 1, 2, "holds the value 2"),
        (int, int | Literal["5"], 5, "5", "holds the value '5'"),
        (float, float | Literal[1], 1.0, 1, "holds the value 1"),
        (str, str | None, "\xc0", None, "holds the value None"),
        (OldItem, OldItem | None, OldItem("x"), None, "holds the value None"),
    ],
)
def test_a_new_value_fails_only_the_calls_that_meet_it(old, new, known, unknown, text):
    Old, New = record("Row", ("value", old)), record("Row", ("value", new))
    rows = {"known": New(known), "deleted": New(unknown), "replaced": New(unknown), "kept": New(unknown)}
    deployment = rolled_back(users_of(Old), users_of(New), lambda desk: desk.users.update(rows))

    assert text in rejection_of(deployment, lambda desk: desk.users["kept"]).text
    with pytest.raises(Refused, match="holds the value"):
        deployment.leader.state.users["kept"]

    deployment.run(lambda desk: desk.users.update(replaced=desk.users["known"]))
    deployment.run(lambda desk: desk.users.__delitem__("deleted"))
    users = deployment.state.users
    assert dict(users) == {"kept": New(unknown), "known": users["known"], "replaced": users["known"]}


def test_a_command_cannot_fall_back_to_overwriting_a_value_that_it_cannot_read():
    def count(desk):
        try:
            desk.level += 1
        except Exception:
            desk.level = 1

    new = release({"level": int | None}, {"level": 0})
    deployment = rolled_back(release({"level": int}, {"level": 0}), new, lambda desk: setattr(desk, "level", None))

    assert "Desk.level holds the value None" in rejection_of(deployment, count).text
    deployment.run(lambda desk: setattr(desk, "level", 5))
    assert deployment.state.level == 5


def test_a_member_that_missing_has_created_is_not_stored():
    class Code(enum.IntEnum):
        OK = 200

        @classmethod
        def _missing_(cls, value):
            member = int.__new__(cls, value)
            member._name_, member._value_ = "UNKNOWN", value
            return member

    deployment = Deployment(users_of(list[Code]))
    deployment.run(put("a", [Code.OK, 200]))
    for value in (Code(418), 418):
        with pytest.raises(ApplyError, match="Code declares no member with the value 418"):
            deployment.run(put("a", [value]))


# ---- tighter constraints ---------------------------------------------------------------------------------------------

PARIS = datetime(2027, 7, 1, tzinfo=ZoneInfo("Europe/Paris"))


def with_tighter_constraints(frozen=False):
    def user(name, tags):
        return record("User", ("name", name), ("tags", tags), ("visits", int), ("seen", datetime), frozen=frozen)

    Loose = user(str, tuple[str, ...])
    short = Annotated[str, Meta(max_length=3)]
    Tight = user(short, Annotated[tuple[short, ...], Meta(max_length=1)])
    row = Loose("too long", ("a", "b", "long"), 2**70, PARIS)
    return rolled_back(users_of(Tight), users_of(Loose), put("a", row)), row


def change(frozen, **changes):
    if frozen:
        return lambda desk: desk.users.update(a=replace(desk.users["a"], **changes))
    return lambda desk: vars(desk.users["a"]).update(changes)


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("changes", [{}, {"visits": 1}, {"name": "ok"}, {"tags": ("long", "c")}])
def test_a_row_that_breaks_a_tighter_constraint_can_be_changed(frozen, changes):
    deployment, row = with_tighter_constraints(frozen)
    deployment.run(change(frozen, **changes))
    assert repr(deployment.state.users["a"]) == repr(replace(row, **changes))


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize(
    "changes", [{"name": "long"}, {"tags": ("a", "b", "c", "d")}, {"tags": ("longer",)}, {"visits": "many"}]
)
def test_a_new_value_must_meet_the_constraints(frozen, changes):
    deployment, _ = with_tighter_constraints(frozen)
    with pytest.raises(ApplyError, match="must be a valid"):
        deployment.run(change(frozen, **changes))


def test_a_field_that_breaks_a_tighter_constraint_can_be_changed():
    def desk(name):
        owner = record("Owner", ("name", name), ("visits", int), frozen=True)
        return owner, release({"owner": owner | None}, {"owner": None})

    (Loose, loose), (_, tight) = desk(str), desk(Annotated[str, Meta(max_length=3)])
    deployment = rolled_back(tight, loose, lambda desk: setattr(desk, "owner", Loose("too long", 0)))

    deployment.run(lambda desk: setattr(desk, "owner", replace(desk.owner, visits=1)))
    with pytest.raises(ApplyError, match=r"Desk\.owner must be a valid"):
        deployment.run(lambda desk: setattr(desk, "owner", replace(desk.owner, name="long")))
    assert deployment.state.owner == Loose("too long", 1)


def test_items_that_look_equal_keep_their_own_values_in_a_row_that_breaks_a_constraint():
    Short = record("Item", ("sku", Annotated[str, Meta(max_length=3)]), frozen=True)
    items = [NewItem("too long", "note"), NewItem("too long")]
    deployment = rolled_back(users_of(list[Short]), users_of(list[NewItem]), put("a", items))

    deployment.run(lambda desk: desk.users["a"].reverse())
    assert deployment.state.users["a"] == items[::-1]


# ---- alarms ----------------------------------------------------------------------------------------------------------


def test_an_alarm_that_needs_a_newer_release_stays_set_and_blocks_no_other():
    def desk(user):
        return users_of(user, on_alarm=lambda self, name: self.archive.update({name: self.users.pop(name)}))

    def fill(desk):
        desk.users.update(ann=NewUser("Ann", "A"), cy=NewUser("Cy"))
        for name in desk.users:
            desk.alarms.set(name, 1)

    deployment = rolled_back(desk(OldUser), desk(NewUser), fill)
    for seconds in range(0, 120, 10):
        failures = deployment.fire_alarms(seconds)
    assert "does not declare User.nick" in failures["ann"]
    assert list(deployment.state.archive) == ["cy"]

    deployment.lead(desk(NewUser))
    for seconds in (120, 125):  # its delay has not grown
        deployment.fire_alarms(seconds)
    alarms = deployment.state.alarms
    assert (deployment.state.archive["ann"], alarms.next()) == (NewUser("Ann", "A"), None)
