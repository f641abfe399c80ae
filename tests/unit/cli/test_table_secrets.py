"""`raftify_cli table` masks the secrets in rows, except in an export."""

import asyncio
import shlex

import pytest
from pydantic import SecretStr

from raftify_ffi import Datastore, Table, command, query
from raftify_ffi.cli._exit import ExitCode
from support.harness import one_node
from support.replicated.help_desk import table
from support.replicated.object_types import ACCOUNT, PASSWORD, Account
from support.running.cli_runner import answer, failure, raftify_cli

MASK = "**********"


class Vault(Datastore):
    accounts: Table[int, Account]
    master: SecretStr = SecretStr("")

    @command
    def fill(self, account: Account) -> None:
        self.accounts[1], self.master = account, account.password

    @command
    def clear(self) -> None:
        self.accounts.clear()
        self.master = SecretStr("")

    @query
    def everything(self) -> tuple[list[Account], SecretStr]:
        return list(self.accounts.values()), self.master


@pytest.fixture
async def vault(tmp_path):
    async with one_node(tmp_path / "logs", Vault()) as raft:
        await raft.call(Vault.fill, ACCOUNT)
        yield raft


@pytest.fixture
def cli(vault, tmp_path):
    def run(line: str, stdin: bytes = b""):
        name, *words = shlex.split(line)
        return table(tmp_path, name, vault.addr, *words, stdin=stdin)

    return run


async def test_only_an_export_shows_a_secret_and_an_import_restores_it(vault, cli, tmp_path):
    for line in (
        "scan accounts",
        "scan accounts -o table",
        "get accounts 1",
        "get master",
        "scan accounts --where access=1",
        "set accounts 1 --field access=3",
    ):
        done = await cli(line)
        assert done.returncode == 0, done.stderr
        assert PASSWORD not in done.stdout + done.stderr
    assert answer(await cli("get accounts 1"))["value"]["password"] == MASK

    logged = await asyncio.to_thread(raftify_cli, tmp_path, "describe", "logs", "logs/node-1")
    assert MASK in logged.stdout
    assert PASSWORD not in logged.stdout

    exported = await cli("export")
    await vault.call(Vault.clear)
    assert (await cli("import - --overwrite", exported.stdout.encode())).returncode == 0
    assert await vault.call(Vault.everything) == ([ACCOUNT], SecretStr(PASSWORD))


async def test_neither_a_filter_nor_an_error_of_an_import_reveals_a_secret(cli):
    assert "would reveal a secret" in failure(await cli(f"scan accounts --where 'password={PASSWORD}'"), ExitCode.USAGE)
    for line, stdin in [
        (f"scan accounts --where 'pasword={PASSWORD}'", ""),
        (f"set accounts 1 --field 'pasword={PASSWORD}'", ""),
        ("import - --table accounts --overwrite", f"key,access\n1,{PASSWORD}"),
        ("import - --table accounts --overwrite", f"1,{PASSWORD}"),
    ]:
        assert PASSWORD not in failure(await cli(line, stdin.encode()), ExitCode.USAGE)


async def test_neither_a_mask_nor_an_invalid_value_is_stored_or_repeated(vault, cli):
    assert "only the mask" in failure(await cli(f"set accounts 1 --field password={MASK}"), ExitCode.USAGE)
    for wrong in (
        f"""'["{PASSWORD}"]'""",
        f"""'{{"password": ["{PASSWORD}"]}}'""",
        f"--field home='ftp://a:{PASSWORD}@b'",
    ):
        assert PASSWORD not in failure(await cli(f"set accounts 1 {wrong}"), ExitCode.USAGE)

    assert await vault.call(Vault.everything) == ([ACCOUNT], SecretStr(PASSWORD))
