"""A secret secures a node, a token grants one role, and neither is ever shown."""

import asyncio
import copy
import os
import pickle
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    BlockingRaft,
    Config,
    InvalidConfig,
    PermissionDenied,
    Raft,
    RaftError,
    RaftServiceClient,
    TlsConfig,
    TlsError,
    compat,
    connect_blocking,
    dbapi,
    kit,
)
from support.harness import free_addrs, one_node, quick_config
from support.infrastructure.secrets import new_secret, save, token_of
from support.polling import TIMEOUT, until
from support.running.cli_runner import answer, raftify_cli
from support.state_machines.stores import KeyValue

#: No test connects to it.
ADDR = "127.0.0.1:1"


@pytest.fixture
def secret() -> str:
    return new_secret()


@pytest.fixture
def node(tmp_path: Path, secret: str) -> Iterator[BlockingRaft[Any]]:
    config = quick_config(tmp_path, secret=secret)
    with Raft.build_blocking(1, free_addrs(1)[0], kit.SharedState(), config) as raft:
        yield raft


async def role_of(addr: str, **credentials: Any) -> str:
    """Returns the role whose rights a client with these arguments has."""
    async with kit.connect(addr, **credentials) as shared, RaftServiceClient.connect(addr, **credentials) as client:
        counter = shared.within(TIMEOUT).counter("visits")
        await counter.value()
        try:
            await counter.add(1)
        except PermissionDenied:
            return "read-only"
        try:
            await client.snapshot()
        except PermissionDenied:
            return "client"
        return "admin"


# ---- rights ----


@pytest.mark.parametrize("role", ["read-only", "client", "admin"])
async def test_a_token_grants_its_role(node: BlockingRaft[Any], secret: str, role: str) -> None:
    assert await role_of(node.addr, token=token_of(secret, role)) == role
    status = await asyncio.to_thread(lambda: node.status)
    assert (status.security, status.certificate_expires) == ("secret", None)


async def test_a_caller_without_a_token_of_this_cluster_gets_nothing(node: BlockingRaft[Any]) -> None:
    other = new_secret()
    callers = [{}, {"insecure": True}, {"secret": other}, {"token": token_of(other, "admin")}]
    for credentials in [*callers, {"secret": other, "insecure": True}]:
        async with RaftServiceClient.connect(node.addr, **credentials) as client:
            with pytest.raises(TlsError) as raised:
                await client.status(timeout=TIMEOUT)
        assert "raftify-" not in str(raised.value)


async def test_settings_come_before_variables_and_tokens_before_secrets(
    node: BlockingRaft[Any], secret: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = token_of(secret, "read-only"), token_of(secret, "client")
    monkeypatch.setenv("RAFTIFY_SECRET", secret)
    assert await role_of(node.addr) == "admin"

    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", reader)
    assert await role_of(node.addr) == "read-only"
    assert await role_of(node.addr, secret=secret) == "admin"
    assert await role_of(node.addr, secret=secret, token=writer) == "client"
    assert await role_of(f"raftify://{node.addr}?token_file={save(tmp_path / 'token', writer)}") == "client"


async def test_a_node_uses_its_secret_beside_the_token_of_its_application(
    tmp_path: Path, secret: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(secret, "read-only"))
    monkeypatch.setenv("RAFTIFY_SECRET", secret)
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.backup(tmp_path / "backup")
        ticket = await compat.Raft.request_id(raft.addr, timeout=TIMEOUT)
    assert ticket.reserved_id == 2


@pytest.mark.parametrize("variable", ["RAFTIFY_SECRET", "RAFTIFY_SECRET_FILE", None])
async def test_a_node_takes_a_backup_after_its_variables_and_working_directory_have_changed(
    tmp_path: Path, secret: str, monkeypatch: pytest.MonkeyPatch, variable: str | None
) -> None:
    other = new_secret()
    monkeypatch.chdir(tmp_path)
    if variable is not None:
        monkeypatch.setenv(variable, secret if variable == "RAFTIFY_SECRET" else save(tmp_path / "secret", secret).name)

    async with one_node(tmp_path, KeyValue()) as raft:
        monkeypatch.chdir(tmp_path.parent)
        monkeypatch.setenv("RAFTIFY_SECRET", other)
        await raft.backup(tmp_path / "backup", timeout=TIMEOUT)
    assert (tmp_path / "backup").exists()


@pytest.mark.parametrize(
    "form",
    ["{}", "{}\n", "{}\r\n", "\ufeff{}\r\n", '"{}"\n', "\n  {}  \n\n", "{other}\r\n{}\r\n", "{other}, {}"],
    ids=ascii,
)
async def test_files_work_as_people_save_them(tmp_path: Path, secret: str, form: str) -> None:
    other = new_secret()
    (tmp_path / "secret").write_bytes(form.format(secret, other=other).encode())
    (tmp_path / "token").write_bytes(form.format(token_of(secret), other=token_of(other)).encode())
    async with one_node(tmp_path, kit.SharedState(), secret_file=tmp_path / "secret") as raft:
        assert await role_of(raft.addr, token_file=tmp_path / "token") == "client"


async def test_a_toml_file_can_list_secrets(tmp_path: Path, secret: str) -> None:
    other = new_secret()
    (tmp_path / "node.toml").write_text(f'log_dir = "{tmp_path}"\nsecret = ["{secret}", "{other}"]\n')
    async with Raft.build(1, free_addrs(1)[0], kit.SharedState(), Config.from_toml(tmp_path / "node.toml")) as raft:
        assert [await role_of(raft.addr, token=token_of(one)) for one in (secret, other)] == ["client", "client"]


async def test_a_client_with_a_token_uses_plaintext_only_if_it_is_insecure(tmp_path: Path, secret: str) -> None:
    token = token_of(secret)
    async with one_node(tmp_path, kit.SharedState()) as raft:
        assert raft.status.security == "plaintext"
        with pytest.raises(TlsError, match="does not use TLS"):
            await role_of(raft.addr, token=token)
        assert await role_of(f"raftify://{raft.addr}?insecure=1", token=token) == "admin"


async def test_an_insecure_node_accepts_both_callers_but_a_rejected_one_does_not_fall_back(
    tmp_path: Path, secret: str
) -> None:
    async with one_node(tmp_path, kit.SharedState(), secret=secret, insecure=True) as raft:
        assert await role_of(raft.addr) == "admin"
        assert await role_of(raft.addr, token=token_of(secret), insecure=True) == "client"
        with pytest.raises(TlsError):
            await role_of(raft.addr, token=token_of(new_secret()), insecure=True)

        health = answer(await asyncio.to_thread(raftify_cli, tmp_path, "health", raft.addr))
    assert health["healthy"] and "warning: callers without a credential still have all rights" in health["reason"]


async def test_removing_a_secret_from_the_file_closes_its_connections(tmp_path: Path, secret: str) -> None:
    new = new_secret()
    file = save(tmp_path / "secret", secret, new)

    async def is_rejected(client: RaftServiceClient) -> bool:
        try:
            await client.status(timeout=TIMEOUT)
        except RaftError as error:
            return isinstance(error, TlsError)
        return False

    async with (
        one_node(tmp_path, KeyValue(), secret_file=file) as raft,
        RaftServiceClient.connect(raft.addr, token=token_of(secret)) as outdated,
        RaftServiceClient.connect(raft.addr, token=[token_of(secret), token_of(new)], session=True) as prepared,
    ):
        await outdated.propose(b"a=1", timeout=TIMEOUT)
        await prepared.propose(b"a=2", timeout=TIMEOUT)

        save(file, new)
        await until(lambda: is_rejected(outdated))
        await prepared.propose(b"a=3", timeout=TIMEOUT)


async def test_sql_connections_with_different_tokens_share_no_client(
    tmp_path: Path, secret: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = token_of(secret, "read-only"), token_of(secret, "client")

    def check_reader(url: str, **arguments: str) -> None:
        with closing(dbapi.connect(url, **arguments)) as db:
            assert db.execute("SELECT count(*) FROM notes").fetchall() == [(0,)]
            with pytest.raises(dbapi.Error, match="read-only"):
                db.execute("INSERT INTO notes VALUES (1)")

    def check(url: str) -> None:
        monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", writer)
        with closing(dbapi.connect(url, token=writer)), closing(dbapi.connect(url)) as db:
            db.execute("CREATE TABLE notes (id)")
            check_reader(url, token=reader)
            monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", reader)
            check_reader(url)

    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db"), secret=secret) as raft:
        await asyncio.to_thread(check, f"raftify://{raft.addr}?timeout={TIMEOUT}&local={raft.addr}")


# ---- pickles ----


def test_pickling_a_credential_raises_with_advice(secret: str) -> None:
    token = token_of(secret)
    holders = [Config(secret=secret), compat.Config(secret=secret), RaftServiceClient(ADDR, secret=secret)]
    holders += [connect_blocking(ADDR, token=token), kit.connect_blocking(ADDR, token=token)]
    for holder in holders:
        assert "raftify-" not in repr(holder) + repr(vars(holder))
        with pytest.raises(TypeError, match=r"use (secret|token)_file=… or the variable RAFTIFY_"):
            pickle.dumps(holder)


async def test_a_client_with_a_file_or_a_variable_is_pickled_without_the_token(
    node: BlockingRaft[Any], secret: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN", token_of(secret))
    monkeypatch.chdir(tmp_path)
    save(tmp_path / "token", token_of(secret, "admin"))
    pickles = [pickle.dumps(RaftServiceClient(node.addr, **given)) for given in ({}, {"token_file": "token"})]
    assert b"raftify-token" not in b"".join(pickles)

    monkeypatch.chdir(tmp_path.parent)
    async with pickle.loads(pickles[0]) as of_variable, pickle.loads(pickles[1]) as of_file:
        await of_file.snapshot()
        with pytest.raises(PermissionDenied):
            await of_variable.snapshot()


def test_a_config_keeps_its_secret_in_copies_and_shows_it_nowhere(secret: str) -> None:
    config = Config()
    config.secret = secret
    assert config == copy.deepcopy(config) == Config(secret=config.secret) != Config(secret=new_secret())
    assert secret not in f"{config!r} {vars(config)} {config.secret}" and "secret" not in config.settings()
    with pytest.raises(InvalidConfig, match="secret: <hidden> cannot take effect while the node is running"):
        Config().changes_to(config)


# ---- mistakes ----


def from_toml(text: str, encoding: str = "utf-8") -> Config:
    Path("node.toml").write_text(text, encoding)
    return Config.from_toml("node.toml")


MISTAKES: dict[str, Callable[[str], object]] = {
    "file": lambda text: Config(secret_file=text),
    "directory": lambda text: Config(log_dir=Path("data", text)),
    "cluster id": lambda text: Config(cluster_id=text),
    "flag": lambda text: Config(insecure=text),
    "first argument": lambda text: Config(text),
    "misspelt": lambda text: Config(secert=text),
    "token of a node": lambda text: Config(token=text),
    "bytes": lambda text: Config(secret=text.encode()),
    "tls": lambda text: Config(tls=text),
    "key": lambda text: TlsConfig("a", text, "c"),
    "peer": lambda text: Config(initial_peers={1: f"{text}:7001"}),
    "misspelt key": lambda text: from_toml(f'secrets = "{text}"'),
    "key in a table": lambda text: from_toml(f'[initial_peers]\nsecret = "{text}"'),
    "as a key": lambda text: from_toml(f"{text} = true"),
    "table": lambda text: from_toml(f'[secret]\nvalue = "{text}"'),
    "no quotes": lambda text: from_toml(f"secret = {text}"),
    "UTF-16": lambda text: from_toml(f'secret = "{text}"', "utf-16"),
    "Latin-1": lambda text: from_toml(f'secret = "{text}"  # é', "latin-1"),
    "TOML path": lambda text: Config.from_toml(text),
    "address": lambda text: connect_blocking(ADDR, text),
    "user": lambda text: connect_blocking(f"{text}@{ADDR}"),
    "list": lambda text: connect_blocking([ADDR, text]),
    "token file": lambda text: kit.connect(ADDR, token_file=text),
    "timeout": lambda text: connect_blocking(ADDR).within(text),
    "URL option": lambda text: kit.connect(f"raftify://{ADDR}?token={text}"),
    "URL file": lambda text: kit.connect(f"raftify://{ADDR}?token_file={text}"),
    "URL path": lambda text: kit.connect(f"raftify://{ADDR}/{text}"),
    "URL password": lambda text: dbapi.connect(f"raftify://app:{text}@{ADDR}"),
    "SQL timeout": lambda text: dbapi.connect(f"raftify://{ADDR}", text),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_misplaced_credential_is_rejected_and_not_shown(
    mistake: str, secret: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.chdir(tmp_path)
    for text in (secret, token_of(secret)):
        with pytest.raises((RaftError, dbapi.ProgrammingError)) as raised:
            MISTAKES[mistake](text)

        shown = [caplog.text, *traceback.format_exception(raised.value)]
        error: BaseException | None = raised.value
        while error is not None:
            shown += [repr(error), repr(vars(error))]
            error = error.__cause__ or error.__context__
        assert text[-30:-1] not in "".join(shown)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: Config(secret=""), "secret: the value is empty"),
        (lambda: Config(secret=new_secret(), secret_file="secret"), "remove one of them"),
        (lambda: Config(secret=new_secret(), tls=TlsConfig("a", "b", "c")), "cannot be combined"),
        (lambda: Config.from_dict({"token_file": "token"}), "a token is for clients"),
        (lambda: kit.connect(ADDR, token=os.environ.get("UNSET", "")), "token: the value is empty"),
        (lambda: kit.connect(f"raftify://{ADDR}?token_file="), "token_file: the path is empty"),
        (lambda: kit.connect(f"raftify://{ADDR}?token=x"), "set the variable RAFTIFY_ACCESS_TOKEN instead"),
        (lambda: kit.connect(f"raftify://{ADDR}?insecure=maybe"), "must be on or off"),
        (lambda: kit.connect(f"raftify://{ADDR}?insecure=1", insecure=False), "have different values"),
    ],
)
def test_an_unusable_setting_is_rejected_with_advice(call: Callable[[], object], message: str) -> None:
    with pytest.raises(InvalidConfig, match=message):
        call()


@pytest.mark.parametrize("reason", ["not a generated secret", "damaged", "is a token"])
async def test_a_node_starts_only_with_a_whole_generated_secret(tmp_path: Path, secret: str, reason: str) -> None:
    text = {"not a generated secret": "correct horse", "damaged": secret[:-1], "is a token": token_of(secret)}[reason]
    with pytest.raises(InvalidConfig, match=reason) as raised:
        async with one_node(tmp_path, KeyValue(), secret=text):
            pass
    assert text[-13:] not in f"{raised.value} {vars(raised.value)}"


def test_a_file_may_be_named_after_its_contents() -> None:
    path = "/run/secrets/raftify-secret-of-the-production-cluster-in-the-northern-region"
    assert Config(secret_file=path).settings()["secret_file"] == path
