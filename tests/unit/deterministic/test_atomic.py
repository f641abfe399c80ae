"""Atomic classes: every command is a transaction. `test_atomic_model.py` covers the methods of tables."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec import msgpack

from raftify_ffi import InvalidArgument, Refused, WrongDirectory
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._classes.definition import transactions
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import interface_of, versions_of
from raftify_ffi._classes.snapshot.framing import head_of
from raftify_ffi._tables.byte_table import ByteTable
from raftify_ffi._tables.changes import RowLimit
from support.replicated.atomic_bank import (
    BANK,
    HOOK,
    MIGRATION,
    NOTE,
    PLAIN,
    SINCE_2,
    WITH_DICT,
    balances,
    digest_of,
    pass_time,
    replica_of,
    running,
)
from support.replicated.releases import Load, edited
from support.replicated.releases import load as load

# ---- definitions -----------------------------------------------------------------------------------------------------

RECORDS = """
@dataclass(frozen=True)
class Point:
    x: float
@dataclass(frozen=True)
class Owned:
    account: Account
class Fixed(msgspec.Struct, frozen=True):
    points: tuple[Point, ...]
class Loose(msgspec.Struct):
    x: int
class Pair(NamedTuple):
    tags: list[str]
class Keys(TypedDict):
    x: int
class Color(Enum):
    RED = 1
class Lock(Replicated):
    owner: str = ""
class Bank("""


@pytest.mark.parametrize(
    "annotation",
    ["bytes | None", "tuple[Decimal, UUID, date, datetime, timedelta]", "frozenset[Color]", "Fixed", "Literal['a']"],
)
def test_a_field_may_have_an_immutable_type(load: Load, annotation: str) -> None:
    module = load(BANK, {"class Bank(": RECORDS, "#fields": f"extra: {annotation}"})
    assert interface_of(module.Bank).is_atomic


@pytest.mark.parametrize(
    ("annotation", "advice"),
    [
        ("dict[str, int]", "use Table[K, V] instead of the dict"),
        ("list[int] | None", "use tuple[T, ...] instead of the list, or Table[int, T]"),
        ("set[int]", "use frozenset[T] instead of the set"),
        ("Account", "declare Account with frozen=True"),
        ("tuple[Owned, ...]", "declare Account with frozen=True"),
        ("Loose", "declare Loose with frozen=True"),
        ("Pair", "use tuple[T, ...] instead of the list in it"),
        ("Keys", "use a frozen dataclass instead of Keys"),
        ("Json", "use a str with the JSON text"),
        ("Lock", "is a part, which an atomic class cannot have"),
        ("dict[str, Lock]", "is a part, which an atomic class cannot have"),
        ("kit.Counters", "is a part, which an atomic class cannot have"),
    ],
)
def test_any_other_field_is_rejected_with_the_type_to_use(load: Load, annotation: str, advice: str) -> None:
    with pytest.raises(TypeError, match=rf"^Bank\.extra .*{re.escape(advice)}"):
        load(BANK, {"class Bank(": RECORDS, "#fields": f"extra: {annotation}"})


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("class Town(Replicated):\n    bank: Bank", "Town.bank: Bank is atomic, so it cannot be a part"),
        ("class Branch(Bank):\n    notes: list[str]", "Branch.notes is mutable"),
        ("class Branch(Bank, atomic=False): ...", "its base class Bank is atomic"),
        ("class Branch(Replicated, atomic=2): ...", "atomic must be True, or a marker such as Since(2)"),
        ("class Branch(kit.Counters, atomic=True): ...", "cannot derive from a class of the kit"),
    ],
)
def test_a_class_statement_that_cannot_be_atomic_is_rejected(load: Load, code: str, error: str) -> None:
    with pytest.raises(TypeError, match=re.escape(error)):
        load(BANK + code)


def test_a_mixin_keeps_its_own_keyword_of_that_name(load: Load) -> None:
    mixin = "class Mixin:\n    def __init_subclass__(cls, atomic=False):\n        cls.FLAG = atomic\n"
    module = load(mixin + "class Notes(Replicated, Mixin, atomic=True):\n    notes: list[str]")
    assert module.Notes.FLAG is True and not interface_of(module.Notes).is_atomic


def test_a_subclass_is_atomic_too(load: Load) -> None:
    module = load(BANK + "class Branch(Bank): ...")
    branch = module.Branch()
    branch.open("ann", module.Account(99))
    with pytest.raises(KeyError):
        branch.transfer("ann", "nobody", 5)
    branch.on_alarm("ann")
    assert balances(branch) == {"ann": 110}


# ---- commands --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_direct", [False, True])
@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        ("raise Refused('no')", Refused, "no"),
        ("raise SystemExit(3)", SystemExit, "3"),
        ("raise KeyboardInterrupt('stop')", KeyboardInterrupt, "stop"),
        ("raise MemoryError('no memory')", Exception, "memory"),
        ("raise OSError(28, 'disk full')", OSError, "disk full"),
        ("self.accounts['cid'] = 5", TypeError, "a value of Bank.accounts must be a valid"),
        ("self.accounts['bob'].cents = 0.5", TypeError, "Bank.run was undone, because it left an invalid row"),
        ("self.accounts['bob'].cent = 5", TypeError, "Account.cent, which is not a field"),
        ("self.transfers /= 1", TypeError, "Bank.run was undone, because Bank.transfers holds"),
        ("del self.transfers", TypeError, "Bank.transfers was deleted"),
        ("self.alarms = None", TypeError, "Bank.alarms cannot hold this NoneType"),
        ("self.alarms.set(5, 1.0)", TypeError, "the name of an alarm must be a str"),
        ("self.alarms.set('x', 'soon')", ValueError, "not a valid duration"),
        ("self.transfer_count = 1", AttributeError, "Bank.transfer_count is set but not declared"),
        ("vars(self)['extra'] = 1", AttributeError, "Bank.run was undone, because it sets extra"),
        ("result = 'text'", TypeError, "Bank.run was undone, because its return value"),
        ("self.__init__()\nraise Refused('no')", Refused, "no"),
        (
            "def again():\n    self.accounts[str(len(self.accounts))] = Account()\n    again()\nagain()",
            Exception,
            "rec",
        ),
    ],
)
def test_s53_any_exception_undoes_the_command(
    load: Load, code: str, error: type[BaseException], text: str, is_direct: bool
) -> None:
    module = load(BANK, running(f"self.transfer('ann', 'bob', 5)\nself.remind('ann')\n{code}"))
    replica = replica_of(module)
    bank = module.Bank() if is_direct else replica.state
    if is_direct:
        bank.accounts.update(replica.state.accounts)
    before, size = dict(vars(bank)), bank.accounts.size

    with pytest.raises(error, match=re.escape(text)):
        bank.run() if is_direct else replica.call(module.Bank.run)

    assert vars(bank).keys() == before.keys() and all(vars(bank)[name] is before[name] for name in before)
    assert (balances(bank), bank.accounts.size, bank.alarms.fresh) == ({"ann": 100, "bob": 100}, size, {})


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        ("float = 0.0", "5", "'5'"),
        ("int = 0", "10**30", "True"),
        ("str = ''", "'é'", "chr(0xD800)"),
        ("int | str = 0", "10**18", "10**30"),
        ("tuple[int, ...] = ()", "(1, 2)", "[1, 2]"),
        ("bytes = b''", "b'a'", "bytearray(b'a')"),
        ("Annotated[int, msgspec.Meta(ge=0)] = 0", "1", "-1"),
        ("datetime | None = None", "datetime(2030, 1, 1, tzinfo=ZoneInfo('Europe/Paris'))", "date(2030, 1, 1)"),
    ],
)
async def test_a_field_takes_the_values_that_a_snapshot_can_hold(
    load: Load, annotation: str, valid: str, invalid: str
) -> None:
    code = f"self.extra = {invalid} if self.transfers else {valid}\nself.transfers += 1"
    module = load(BANK, {"#fields": f"extra: {annotation}"}, running(code))
    replica = replica_of(module)
    replica.call(module.Bank.run)
    with pytest.raises(TypeError, match=r"Bank\.run was undone, because Bank\.extra holds"):
        replica.call(module.Bank.run)

    await replica.restart()
    assert replica.state.extra == eval(valid, vars(module))


def test_a_direct_call_gets_and_returns_copies(load: Load) -> None:
    module = load(BANK)
    bank, account = module.Bank(), module.Account(99)
    result = bank.open("ann", account=account)
    result.cents += 5
    assert (account.cents, balances(bank)) == (99, {"ann": 100})

    with pytest.raises(InvalidArgument):
        bank.transfer("ann", "ann", "five")


def test_a_query_gets_copies_even_beside_a_command(load: Load) -> None:
    module = load(BANK, running("self.accounts['ann'].cents += 5\nresult = beside()"))
    replica = replica_of(module)
    query = msgpack.encode(["Bank", 1, "cents", {"name": "ann"}])
    with ThreadPoolExecutor(1) as thread:
        module.beside = lambda: msgpack.decode(thread.submit(replica.machine.query, query).result())
        assert replica.call(module.Bank.run) == 100
    assert msgpack.decode(replica.machine.query(query)) == 105


def test_a_query_that_a_command_calls_is_part_of_that_command(load: Load) -> None:
    module = load(BANK, running("self.accounts['ann'].cents += 5\nresult = self.cents('ann')"))
    replica = replica_of(module)
    assert replica.call(module.Bank.run) == 1105 == balances(replica.state)["ann"]


def test_a_row_that_outlives_its_command_is_a_copy(load: Load) -> None:
    module = load(BANK, running("kept.extend([self.accounts['ann'], self.accounts.scan()])"))
    module.kept = []
    replica = replica_of(module)
    replica.call(module.Bank.run)

    account, scan = module.kept
    account.cents = next(scan)[1].cents = 0
    replica.call(module.Bank.transfer, "ann", "bob", 5)
    assert balances(replica.state) == {"ann": 95, "bob": 105}


@pytest.mark.parametrize("code", ["self.transfer('ann', 'nobody', 5)", "self.accounts.clear()\nraise KeyError"])
def test_an_undo_does_not_visit_the_other_rows(load: Load, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    module = load(BANK, running(code))
    replica = replica_of(module)
    replica.state.accounts.update({str(number): module.Account() for number in range(1000)})
    writes = replica.state.accounts._data.write_count

    with monkeypatch.context() as patch, pytest.raises(KeyError):
        patch.delattr(ByteTable, "scan")
        patch.setattr(ByteTable, "__getstate__", None)
        replica.call(module.Bank.run)
    assert len(replica.state.accounts) == 1002 and replica.state.accounts._data.write_count <= writes + 3


# ---- the limit -------------------------------------------------------------------------------------------------------


def test_s53_the_limit_is_frozen() -> None:
    assert transactions.COMMAND_LIMIT == (250_000, 134_217_728)


@pytest.mark.parametrize(
    "limit", [RowLimit(rows=2, size=1000), RowLimit(rows=1000, size=2 * len(b"ann\x81\xa5centsd"))]
)
@pytest.mark.parametrize(
    ("code", "is_too_large"),
    [
        ("for _ in range(5):\n    list(self.accounts.values())", False),
        ("for key in 'abcde':\n    self.accounts[key] = Account()\n    self.accounts.pop(key)", False),
        ("self.sums.update(dict.fromkeys('abcde', 1))\nlist(self.sums.values())", False),
        ("self.accounts['cid'] = Account()\nlist(self.accounts.values())", True),
        ("list(self.accounts.values())\ntry:\n    self.accounts['cid'] = Account()\nexcept Refused:\n    pass", True),
    ],
)
def test_a_command_that_holds_too_much_is_undone(
    load: Load, monkeypatch: pytest.MonkeyPatch, limit: RowLimit, code: str, is_too_large: bool
) -> None:
    monkeypatch.setattr(transactions, "COMMAND_LIMIT", limit)
    sums = {"#fields": "sums: Table[str, int]", "= Table()": "= Table()\n        self.sums = Table()"}
    module = load(BANK, sums, running(f"self.transfers += 1\n{code}"))
    replica = replica_of(module)

    if is_too_large:
        with pytest.raises(Refused, match=r"Bank\.run was undone, .*; page through the table") as raised:
            replica.call(module.Bank.run)
        assert raised.value.code == "raftify.too_large"
    else:
        replica.call(module.Bank.run)
    assert (replica.state.transfers, list(replica.state.accounts)) == (int(not is_too_large), ["ann", "bob"])


# ---- alarms ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("decorator", ["", "@command\n    "])
def test_s53_each_alarm_is_a_transaction_of_its_own(load: Load, decorator: str) -> None:
    module = load(BANK, {"def on_alarm": f"{decorator}def on_alarm"})
    replica = replica_of(module)
    for name in ("ann", "axel", "bob"):
        replica.call(module.Bank.remind, name)
    pass_time(replica, 0.0)

    with pytest.raises(KeyError, match="axel"):
        pass_time(replica, 2.0)

    bank = replica.state
    assert (balances(bank), bank.transfers) == ({"ann": 110, "bob": 110}, 2)
    assert (bank.alarms.passed, bank.alarms.times, list(bank.alarms.fresh)) == (2.0, {}, ["after ann", "after bob"])


async def test_an_undo_keeps_the_alarms_and_their_order(load: Load) -> None:
    code = "self.alarms.cancel('c')\nself.alarms.set('a', 5.0)\nself.alarms.set_early('z', 1.0)\nraise Refused('no')"
    module = load(BANK, running(code))
    replica = replica_of(module)
    for name in "cba":
        replica.call(module.Bank.remind, name)
    pass_time(replica, 0.0)
    for name in "zy":
        replica.call(module.Bank.remind, name)
    digest = await digest_of(replica)

    with pytest.raises(Refused):
        replica.call(module.Bank.run)
    assert (list(replica.state.alarms.times), list(replica.state.alarms.fresh)) == (["c", "b", "a"], ["z", "y"])
    assert await digest_of(replica) == digest


def test_a_failure_while_alarms_change_stops_the_node(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    module = load(BANK, running("self.alarms.set('a', 5.0)\nself.alarms.set_early('b', 1.0)"))
    replica = replica_of(module)

    def without_memory(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(type(replica.state.alarms), "_schedule", without_memory)
    with pytest.raises(Exception, match=r"cannot change the alarms of Bank\.run") as raised:
        replica.call(module.Bank.run)
    assert is_node_fault(raised.value)


def test_a_direct_call_of_on_alarm_is_a_transaction(load: Load) -> None:
    module = load(BANK)
    bank = module.Bank()
    bank.open("ann", module.Account(99))
    bank.on_alarm("ann")
    with pytest.raises(KeyError):
        bank.on_alarm("nobody")
    assert (balances(bank), bank.transfers, list(bank.alarms.fresh)) == ({"ann": 110}, 1, ["after ann"])


def test_an_atomic_base_class_does_not_hide_the_handler_of_another_base(load: Load) -> None:
    module = load(edited(BANK, PLAIN) + "class Base(Timed, atomic=True): ...\nclass Branch(Base, Bank): ...")
    branch = module.Branch()
    branch.open("ann", module.Account(99))
    branch.on_alarm("ann")
    assert balances(branch) == {"ann": 110}


@pytest.mark.parametrize(
    ("edit", "warning"),
    [
        ({"def on_alarm": "async def on_alarm"}, "is async"),
        ({"cents += 10\n": "cents += 10\n        yield\n"}, "is a generator"),
    ],
)
def test_the_mistakes_of_on_alarm_are_still_found(load: Load, edit: dict[str, str], warning: str) -> None:
    replica = replica_of(load(BANK, edit))
    replica.check_handlers()
    assert [text for text in replica.warnings() if warning in text]


# ---- versions --------------------------------------------------------------------------------------------------------


def test_only_an_atomic_version_has_another_hash(load: Load) -> None:
    plain, atomic, marked = (versions_of(load(BANK, edit).Bank) for edit in (PLAIN, {}, SINCE_2))
    unmarked = versions_of(load(BANK, {"atomic=True": "atomic=True, version=2"}).Bank)

    assert hash_of(plain[1])[:8].hex() == "0744734f6fa3afe9"  # as in release 0.7.0
    assert hash_of(marked[1]) == hash_of(plain[1]) != hash_of(atomic[1])
    assert hash_of(marked[2]) == hash_of(unmarked[2])
    assert fingerprint_of(marked).shared_commands(fingerprint_of(plain), 1)
    for mine, theirs in fingerprint_of(marked).shared_commands(fingerprint_of(plain), 1).values():
        assert not mine.differs(theirs, 1, compares_bytecode=True)


@pytest.mark.parametrize(
    ("before", "after", "error"),
    [
        (PLAIN, {}, "`Bank` was made atomic; write `atomic=Since(2)`"),
        ({}, PLAIN, "`Bank` is no longer atomic; write `atomic=True`"),
    ],
)
async def test_an_unmarked_change_is_a_changed_schema(
    load: Load, before: dict[str, str], after: dict[str, str], error: str
) -> None:
    replica = replica_of(load(BANK, before))
    with pytest.raises(WrongDirectory, match=re.escape(error)) as raised:
        await replica.restart(load(BANK, after).Bank)
    assert "Also" not in str(raised.value)


async def test_the_header_also_differs_in_a_key_that_older_releases_compare(load: Load) -> None:
    plain, atomic = [head_of(await replica_of(load(BANK, edit)).snapshot()) for edit in (PLAIN, {})]
    assert atomic["atomic"] is True and "atomic" not in plain
    assert atomic["commands"] != plain["commands"]


async def test_entries_before_the_activation_keep_their_behaviour(load: Load) -> None:
    code = "self.transfers += 1\nself.accounts['ann'].cents += 1\nraise Refused('no')"
    replica, new = replica_of(load(BANK, running(code), PLAIN)), load(BANK, running(code), SINCE_2)
    await replica.restart(new.Bank)

    for version, cents in ((1, 100), (2, 95)):
        await replica.upgrade(version)
        with pytest.raises(Refused):
            replica.call(new.Bank.run)
        replica.call(new.Bank.transfer, "ann", "bob", 5)
        assert (replica.state.transfers, balances(replica.state)["ann"]) == (version + 1, cents)
        await replica.restart()


async def test_an_unchanged_row_is_not_rewritten_even_if_it_lacks_a_field(load: Load) -> None:
    code = running("for account in self.accounts.values():\n    account.cents += 0")
    replica, new = replica_of(load(BANK, code)), load(BANK, code, NOTE)
    await replica.restart(new.Bank)
    rows = dict(replica.state.accounts.entries())

    for version in (1, 2):
        await replica.upgrade(version)
        replica.call(new.Bank.run)
        assert dict(replica.state.accounts.entries()) == rows

    replica.call(new.Bank.transfer, "ann", "bob", 5)
    assert all(b"note" in data for _, data in replica.state.accounts.entries())


async def test_a_hook_stores_changes_in_place_without_a_limit(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    replica = replica_of(load(BANK))
    await replica.restart(load(BANK, NOTE, {"#methods": HOOK, "LAST": "7"}).Bank)
    monkeypatch.setattr(transactions, "COMMAND_LIMIT", RowLimit(1, 1))
    await replica.upgrade(2)
    assert [account.note for account in replica.state.accounts.values()] == ["ann", "bob"]
    assert list(replica.state.alarms.fresh) == ["notes"]


@pytest.mark.parametrize("last", ["int('raises')", "'fails the check'", "0; account.cents = 'an invalid row'"])
async def test_a_failed_hook_changes_nothing(load: Load, last: str) -> None:
    replica = replica_of(load(BANK))
    await replica.restart(load(BANK, NOTE, {"#methods": HOOK, "LAST": last}).Bank)
    digest = await digest_of(replica)
    with pytest.raises((TypeError, ValueError)):
        await replica.upgrade(2)
    assert replica.machine.interface.version == 1 and await digest_of(replica) == digest


@pytest.mark.parametrize("old", [WITH_DICT, PLAIN, {}])
async def test_upgrade_stores_changes_in_place(load: Load, old: dict[str, str]) -> None:
    replica, new = replica_of(load(BANK, old)), load(BANK, old, {"#methods": f"\n{MIGRATION}"})
    await replica.restart(new.NewBank)
    await replica.upgrade(2)
    await replica.restart()
    assert dict(replica.state.wallets) == {"ann": new.Wallet(101), "bob": new.Wallet(100, "gold")}


def test_the_warning_for_a_dropped_change_recommends_an_atomic_class(load: Load) -> None:
    for edit, count in ((PLAIN, 1), ({}, 0)):
        module = load(BANK, edit)
        replica = replica_of(module)
        replica.call(module.Bank.transfer, "ann", "bob", 5)
        texts = replica.warnings()
        assert len(texts) == count and all("`atomic=True`" in text for text in texts)


async def test_that_warning_gives_other_advice_where_atomic_is_impossible_or_pending(load: Load) -> None:
    part = {"#fields": "counters: kit.Counters", "= Table()": "= Table()\n        self.counters = kit.Counters()"}
    with_part, pending = replica_of(load(BANK, PLAIN, part)), replica_of(load(BANK, PLAIN))
    await pending.restart(load(BANK, SINCE_2).Bank)

    for replica, advice in ((with_part, "holds copies of its values"), (pending, "once version 2 is active")):
        replica.call(type(replica.state).transfer, "ann", "bob", 5)
        (text,) = replica.warnings()
        assert advice in text and "atomic=" not in text
