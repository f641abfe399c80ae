"""A call between releases neither loses nor misreports a field that only one of them declares."""

import pytest

from raftify_ffi import Refused, WrongDirectory
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair
from support.replicated.mixed_releases import call, record

KINDS = ["dataclass", "model", "struct", "tuple"]
DESK = """
    import copy, dataclasses

    class Desk(Datastore{keywords}):
        users: Table[str, User]
        archive: Table[str, User]
        bans: int = 0

        @command
        def put(self, name: str, user: User) -> None:
            self.users[name] = user

        @command
        def act(self, {parameters}) -> {result}:
            {body}

        @query
        def get(self, name: str) -> User:
            return self.users[name]

        @query
        def ask(self, {parameters}) -> {result}:
            {body}
"""


def release(types, body="pass", parameters="", result="None", keywords=""):
    return load(types, DESK.format(body=body, parameters=parameters, result=result, keywords=keywords))


def releases(body="pass", parameters="", result="None", kind="dataclass", types=""):
    """The second release has `User.is_banned`. `{new}` in the other types is that field too."""
    return [
        release(record(kind, "User", "email: str", new) + types.format(new=new), body, parameters, result)
        for new in ("", "is_banned: bool = False")
    ]


async def with_ban(new, leader=None):
    """Returns nodes on which ann is banned, and bob is not."""
    pair = Pair(new.Desk)
    call(pair, new.Desk.put, "ann", new.User(email="a", is_banned=True))
    call(pair, new.Desk.put, "bob", new.User(email="b"))
    if leader is not None:
        await pair.restart(leader.Desk)
    return pair


def users_of(pair):
    return {name: (user.email, user.is_banned) for name, user in pair.state.users.items()}


def refusal_of(pair, *arguments):
    entries = len(pair.log)
    with pytest.raises(Refused) as caught:
        call(pair, *arguments)
    error = caught.value
    assert (error.committed, error.retryable, len(pair.log)) == (False, True, entries)
    return error.code, error.data["field"]


UNPLACED = "raftify.other_release", "User.is_banned"
UNKNOWN = "raftify.unknown_value", "User.is_banned"


# ---- an older caller -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("lists_fields", [True, False])
@pytest.mark.parametrize("kind", KINDS)
async def test_an_older_callers_record_keeps_the_stored_value(kind, lists_fields):
    old, new = releases(kind=kind)
    pair = await with_ban(new)

    for name in ("ann", "bob", "cy"):
        call(pair, old.Desk.put, name, old.User(email="x"), lists_fields=lists_fields)
    assert users_of(pair) == {"ann": ("x", True), "bob": ("x", False), "cy": ("x", False)}

    call(pair, new.Desk.put, "ann", new.User(email="y"), lists_fields=lists_fields)
    assert users_of(pair)["ann"] == ("y", False)


async def test_a_key_of_a_typed_dict_stays_only_if_the_caller_lacks_it():
    old, new = (release(record("dict", "User", "email: str", key)) for key in ("", "is_banned: bool"))
    pair = await with_ban(new)

    call(pair, old.Desk.put, "ann", {"email": "x"})
    assert pair.state.users["ann"] == {"email": "x", "is_banned": True}
    call(pair, new.Desk.put, "ann", {"email": "y"})
    assert pair.state.users["ann"] == {"email": "y"}


@pytest.mark.parametrize(
    "body",
    [
        "self.users['ann'] = dataclasses.replace(user, email=user.email.lower())",
        "vars(self.users['ann']).update(vars(user), email='x')",
        "self.users = {'ann': User('x', user.is_banned), 'bob': self.users['bob']}",
        "user.email = 'x'; self.users.pop('ann'); self.users['ann'] = user",
    ],
    ids=["a copy", "in place", "a new table", "deleted first"],
)
async def test_the_value_stays_however_the_command_stores_the_record(body):
    old, new = releases(body, "user: User")
    pair = await with_ban(new)

    call(pair, old.Desk.act, old.User("X"))
    assert users_of(pair) == {"ann": ("x", True), "bob": ("b", False)}


async def test_the_command_sees_the_stored_value_and_takes_effect_once():
    body = "self.bans += 10 + user.is_banned - self.users['ann'].is_banned; self.users['ann'] = user; return user.is_banned"
    old, new = releases(body, "user: User", "bool")
    pair = await with_ban(new)

    assert call(pair, old.Desk.act, old.User("x")) is True
    assert pair.state.bans == 10


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("user.is_banned = False; self.users['ann'] = user", {"ann": ("x", False), "bob": ("b", False)}),
        ("self.users['ann'].is_banned = False; self.archive['cy'] = user", {"ann": ("a", False), "bob": ("b", False)}),
        ("del self.users['ann']", {"bob": ("b", False)}),
    ],
    ids=["in the record", "in another row", "by deleting"],
)
async def test_the_command_itself_may_reset_the_value(body, expected):
    old, new = releases(body, "user: User")
    pair = await with_ban(new)

    call(pair, old.Desk.act, old.User("x"))
    assert users_of(pair) == expected
    assert not any(user.is_banned for user in pair.state.archive.values())


async def test_each_record_of_a_batch_gets_the_value_of_its_own_row():
    for stored in ("user", "copy.copy(user)"):
        old, new = releases(f"for name, user in users.items(): self.users[name] = {stored}", "users: dict[str, User]")
        pair = await with_ban(new)

        call(pair, old.Desk.act, {"bob": old.User("x"), "ann": old.User("y"), "cy": old.User("z")})
        assert users_of(pair) == {"ann": ("y", True), "bob": ("x", False), "cy": ("z", False)}


@pytest.mark.parametrize("other", ["bob", "cy"])
async def test_one_record_cannot_keep_the_values_of_several_rows(other):
    old, new = releases(f"self.users['ann'] = self.users[{other!r}] = user", "user: User")

    assert refusal_of(await with_ban(new), old.Desk.act, old.User("b")) == UNPLACED


async def test_a_moved_record_keeps_its_value_unless_it_is_also_edited():
    old, new = releases("del self.users['ann']; self.archive['anna'] = user", "user: User")
    pair = await with_ban(new)

    assert refusal_of(pair, old.Desk.act, old.User("x")) == UNPLACED
    call(pair, old.Desk.act, old.User("a"))
    assert pair.state.archive["anna"] == new.User("a", True)


async def test_a_field_of_the_class_keeps_its_value():
    desk = """
        class Desk(Datastore):
            owner: User = User("")

            @command
            def put(self, user: User) -> User:
                self.owner = dataclasses.replace(self.owner, **vars(user))
                return self.owner
    """
    old, new = (
        load("import dataclasses", record("frozen", "User", "email: str", one), desk)
        for one in ("", "is_banned: bool = False")
    )
    pair = Pair(new.Desk)
    call(pair, new.Desk.put, new.User("a", True))

    call(pair, old.Desk.put, old.User("x"))
    assert pair.state.owner == new.User("x", True)


async def test_a_request_model_that_shares_the_fields_declaration_keeps_the_value():
    old, new = (
        release(
            record("model", "Base", "email: str", one)
            + "class Form(Base): ...\nclass User(Base):\n    visits: int = 0",
            "self.users['ann'] = User(**form.model_dump())",
            "form: Form",
        )
        for one in ("", "is_banned: bool = False")
    )
    pair = await with_ban(new)

    call(pair, old.Desk.act, old.Form(email="x"), lists_fields=False)
    assert users_of(pair)["ann"] == ("x", True)


async def test_an_unrelated_record_keeps_the_value_only_if_the_caller_certainly_lacks_the_stored_field():
    """Otherwise `Form` may have gained an option, whose default is meant to reset a field that the caller knows."""
    types, body = record("dataclass", "Form", "email: str", "{new}"), "self.users['ann'] = User(**vars(form))"

    old, new = releases(body, "form: Form", types=types)
    assert refusal_of(await with_ban(new), old.Desk.act, old.Form("x")) == UNPLACED

    old, new = releases(f"{body}; return self.users['ann']", "form: Form", "User", types=types)
    pair = await with_ban(new)
    call(pair, old.Desk.act, old.Form("x"))
    assert users_of(pair)["ann"] == ("x", True)


def test_equal_items_keep_their_values_unless_the_caller_removes_one_of_them():
    old, new = (
        release(record("dataclass", "Tag", "text: str", one) + record("dataclass", "User", "tags: list[Tag]"))
        for one in ("", "is_hidden: bool = False")
    )
    pair, tags = Pair(new.Desk), [new.Tag("a"), new.Tag("a", True)]
    call(pair, new.Desk.put, "ann", new.User(tags))

    call(pair, old.Desk.put, "ann", old.User([old.Tag("b"), old.Tag("a"), old.Tag("a")]))
    assert pair.state.users["ann"].tags == [new.Tag("b"), *tags]
    assert refusal_of(pair, old.Desk.put, "ann", old.User([old.Tag("a")]))[1] == "Tag.is_hidden"


# ---- an older node ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
async def test_an_older_node_refuses_a_result_for_which_it_lacks_a_stored_value(kind):
    old, new = releases("return {'all': [self.users[name]]}", "name: str", "dict[str, list[User]]", kind)
    pair = await with_ban(new, old)

    for method in (new.Desk.ask, new.Desk.act):
        assert refusal_of(pair, method, "ann") == UNKNOWN
        assert call(pair, method, "bob") == {"all": [new.User(email="b")]}
    assert call(pair, old.Desk.get, "ann") == old.User(email="a")


@pytest.mark.parametrize("is_retired", [False, True], ids=["a caller that lists no fields", "a retired field"])
@pytest.mark.parametrize("kind", KINDS)
async def test_a_node_never_sends_a_value_that_it_does_not_declare(kind, is_retired):
    """The caller's release of the method may clear it."""
    _, new = releases("return User(email=self.users['ann'].email)", result="User", kind=kind)
    keywords = ", retired=['User.is_banned']" * is_retired
    old = release(record(kind, "User", "email: str"), "return self.users['ann']", result="User", keywords=keywords)
    pair = await with_ban(new, old)

    for method in (new.Desk.ask, new.Desk.act):
        assert call(pair, method, lists_fields=is_retired) == new.User(email="a")


async def test_an_older_node_refuses_a_whole_table_with_a_value():
    old, new = releases("return self.users", result="dict[str, User]")
    pair = await with_ban(new, old)

    for method in (new.Desk.ask, new.Desk.act):
        assert refusal_of(pair, method) == UNKNOWN


async def test_an_older_leader_undoes_a_command_whose_result_it_refuses():
    old, new = releases("self.users['ann'].email = 'x'; return self.users['ann']", result="User")
    pair = await with_ban(new, old)

    assert refusal_of(pair, new.Desk.act) == UNKNOWN
    assert call(pair, old.Desk.get, "ann") == old.User("a")


async def test_an_older_node_refuses_a_field_of_the_class_with_a_value():
    desk = """
        class Desk(Datastore):
            owner: User = User("")

            @command
            def put(self, user: User) -> None:
                self.owner = user

            @query
            def get(self) -> User:
                return self.owner
    """
    old, new = (load(record("frozen", "User", "email: str", one), desk) for one in ("", "is_banned: bool = False"))
    pair = Pair(new.Desk)
    call(pair, new.Desk.put, new.User("a", True))
    await pair.restart(old.Desk)

    assert call(pair, old.Desk.get) == old.User("a")
    assert refusal_of(pair, new.Desk.get) == UNKNOWN


@pytest.mark.parametrize("kind", ["frozen", "model"])
@pytest.mark.parametrize(
    "added",
    [
        "Decimal = 0",
        "float = 1",
        "Role = Role.GUEST",
        "frozenset[str] = frozenset('abc')",
        "datetime = datetime(2030, 3, 1, tzinfo=ZoneInfo('Europe/Paris'))",
        "Settings = Settings()",
    ],
)
async def test_a_default_of_any_type_refuses_no_result(kind, added):
    types = "class Role(enum.Enum):\n    GUEST = 1\nclass Settings(BaseModel, frozen=True):\n    size: int = 1\n"
    old, new = (release(types + record(kind, "User", "email: str", one)) for one in ("", f"added: {added}"))
    pair = Pair(old.Desk)
    call(pair, old.Desk.put, "ann", old.User(email="a"))
    await pair.restart(new.Desk)
    call(pair, new.Desk.put, "bob", new.User(email="b"))
    expected = [call(pair, new.Desk.get, name) for name in ("ann", "bob")]

    await pair.restart(old.Desk)
    assert [call(pair, new.Desk.get, name) for name in ("ann", "bob")] == expected


async def test_an_older_node_does_not_let_a_caller_assume_another_default_than_the_recorded_one():
    old, new = releases()
    strict = release(record("dataclass", "User", "email: str", "is_banned: bool = True"))
    pair = await with_ban(new, old)
    call(pair, old.Desk.put, "cy", old.User("c"))

    assert refusal_of(pair, strict.Desk.get, "cy") == UNKNOWN
    assert refusal_of(pair, strict.Desk.put, "dee", strict.User("d")) == UNKNOWN


async def test_an_older_leader_puts_no_job_that_would_lack_a_stored_value():
    desk = """
        class Desk(Datastore):
            users: Table[str, User]
            mails: Outbox[list[User]]
            addresses: Outbox[str]

            @command
            def put(self, name: str, user: User) -> None:
                self.users[name] = user

            @command
            def mail(self, name: str) -> None:
                self.mails.put([self.users[name]])

            @command
            def mail_address(self, name: str) -> None:
                self.addresses.put(self.users[name].email)
    """
    old, new = (load(record("dataclass", "User", "email: str", one), desk) for one in ("", "is_banned: bool = False"))
    pair = await with_ban(new, old)

    assert refusal_of(pair, old.Desk.mail, "ann") == UNKNOWN
    call(pair, old.Desk.mail, "bob")
    call(pair, old.Desk.mail_address, "ann")


@pytest.mark.parametrize(
    ("value", "result"),
    [("dataclasses.replace(self.users[name], email='')", "User"), ("Card(self.users[name].email)", "Card")],
)
async def test_an_older_node_refuses_a_result_that_it_has_built_from_a_row_with_a_value(value, result):
    types = record("dataclass", "Card", "email: str", "{new}")
    old, new = releases(f"return {value}", "name: str", result, types=types)
    pair = await with_ban(new, old)

    for method in ("ask", "act"):
        assert refusal_of(pair, getattr(new.Desk, method), "ann") == UNKNOWN
        assert not call(pair, getattr(new.Desk, method), "bob").is_banned
        call(pair, getattr(old.Desk, method), "ann")


@pytest.mark.parametrize("kind", KINDS)
async def test_an_older_leader_does_not_ignore_a_reset(kind):
    old, new = releases("self.users[name]; self.users[name] = user", "name: str, user: User", kind=kind)
    pair = await with_ban(new, old)

    assert refusal_of(pair, new.Desk.act, "ann", new.User(email="a")) == UNKNOWN
    call(pair, new.Desk.act, "bob", new.User(email="x"))


async def test_an_older_leader_does_not_ignore_an_argument_that_resets_a_field():
    old, _ = releases("self.users[name].email = 'x'", "name: str")
    _, new = releases("pass", "name: str, is_banned: bool = False")
    pair = await with_ban(new, old)

    assert refusal_of(pair, new.Desk.act, "ann") == UNKNOWN
    call(pair, new.Desk.act, "bob")


async def test_an_older_leader_accepts_changes_that_leave_the_new_field_unset():
    types = record("model", "Changes", "email: str = ''", "{new}")
    body = "self.users['ann'].email = changes.email"
    old, new = releases(body, "changes: Changes", kind="model", types=types)
    pair = await with_ban(new, old)

    call(pair, new.Desk.act, new.Changes(email="x"))
    await pair.restart(new.Desk)
    assert users_of(pair)["ann"] == ("x", True)


# ---- a retired field -------------------------------------------------------------------------------------------------


async def test_a_retired_field_refuses_no_call():
    parts = (
        "del self.users['ann']; self.users['anna'] = user; return User(self.users['bob'].email)",
        "user: User",
        "User",
    )
    _, declaring = releases(*parts)
    retiring = release(record("dataclass", "User", "email: str"), *parts, keywords=", retired=['User.is_banned']")

    assert call(await with_ban(declaring), retiring.Desk.act, retiring.User("x")) == retiring.User("b")
    for user in (declaring.User("x"), declaring.User("x", True)):
        assert call(await with_ban(declaring, retiring), declaring.Desk.act, user) == declaring.User("b")


async def test_a_field_that_the_caller_has_retired_refuses_no_call_on_a_node_that_never_had_it():
    old, new = releases()
    retiring = release(record("dataclass", "User", "email: str"), keywords=", retired=['User.is_banned']")
    pair = await with_ban(new, old)

    call(pair, retiring.Desk.put, "cy", retiring.User("c"))
    assert [call(pair, retiring.Desk.get, name).email for name in ("ann", "cy")] == ["a", "c"]


def test_a_retired_field_is_not_dropped_for_a_caller_that_lacks_its_replacement():
    old = release(record("dataclass", "User", "name: str = ''"))
    new = release(record("dataclass", "User", "first: str = ''"), keywords=", retired=['User.name']")

    with pytest.raises(Refused, match=r"does not know the field `user\.name`"):
        call(Pair(new.Desk), old.Desk.put, "ann", old.User("Ann Lee"))


async def test_retiring_a_field_without_a_default_names_the_missing_release():
    first, with_default = (release(record("dataclass", "User", "email: str", one)) for one in ("a: int", "a: int = 0"))
    retiring = release(record("dataclass", "User", "email: str"), keywords=", retired=['User.a']")
    pair = Pair(first.Desk)
    with pytest.raises(WrongDirectory, match="first deploy a release that gives it one"):
        await pair.restart(retiring.Desk)

    pair = Pair(first.Desk)
    await pair.restart(with_default.Desk)
    call(pair, with_default.Desk.put, "ann", with_default.User("a", 5))
    await pair.restart(retiring.Desk)
    call(pair, retiring.Desk.put, "bob", retiring.User("b"))
    await pair.restart(with_default.Desk)
    assert [user.a for user in pair.state.users.values()] == [5, 0]
