"""No error or log repeats a private key that was given in place of a path, or as any other setting."""

import base64
import inspect
import random
import sqlite3
import textwrap
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from raftify_ffi import Config, InvalidConfig, RaftConfig, RaftServiceClient, TlsConfig, dbapi, kit
from raftify_ffi.cli._app import app, execute
from raftify_ffi.cli._serve import COMMANDS

#: The PKCS #8 header of a P-256 key, followed by arbitrary bytes.
BODY = "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg" + base64.b64encode(random.Random(1).randbytes(101)).decode()
PEM = "\n".join(["-----BEGIN PRIVATE KEY-----", *textwrap.wrap(BODY, 64), "-----END PRIVATE KEY-----", ""])
FORMS = {
    "pem": PEM,
    "crlf": PEM.replace("\n", "\r\n"),
    "escaped": PEM.replace("\n", "\\n"),
    "one line": PEM.replace("\n", " "),
    "cut off": PEM[:-40],
    "no markers": BODY,
    "base64": base64.b64encode(PEM.encode()).decode(),
}


def assert_hidden(text: str) -> None:
    for secret in (BODY[48:], FORMS["base64"][100:]):
        assert not any(secret[at : at + 12] in text for at in range(len(secret) - 12)), text


def uses_of(key: str) -> Iterator[Callable[[], object]]:
    unchecked = ("save_compacted", "compacted_", "lmdb_", "restore_")
    for settings, names in [
        (Config, [name for name in inspect.signature(Config).parameters if not name.startswith(unchecked)]),
        (RaftConfig, ["election_tick", "election_timeout", "max_size_per_msg"]),
        (partial(TlsConfig, cert="c", key="k", ca="a"), inspect.signature(TlsConfig).parameters),
        (partial(kit.SqliteStore, path="db"), ["path", "write_timeout", "max_wal_bytes"]),
    ]:
        yield from (partial(settings, **{name: key}) for name in names)
    yield partial(TlsConfig, "c", key.encode(), "a")
    yield partial(Config, tls={"key": key})
    yield partial(Config.from_toml, key)
    yield partial(RaftServiceClient.connect, key)
    for value in (key, quote(key, safe="")):
        for url in (
            "raftify://a:1?tls_cert=c&tls_ca=a&tls_key=",
            "rafity://a:1?tls_key=",
            "raftify://a:1?foreign_keys=",
        ):
            yield partial(dbapi.connect, url + value)


@pytest.mark.parametrize("form", FORMS)
def test_every_setting_rejects_a_key_without_repeating_it(form: str) -> None:
    for use in uses_of(FORMS[form]):
        with pytest.raises((InvalidConfig, sqlite3.ProgrammingError), match="text of a key") as raised:
            use()
        assert_hidden("".join(traceback.format_exception(raised.value)) + repr(vars(raised.value)))


@pytest.mark.parametrize("form", ["pem", "no markers"])
def test_no_option_or_variable_of_the_cli_repeats_a_key(
    form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any, caplog: pytest.LogCaptureFixture
) -> None:
    key = FORMS[form]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("raftify_ffi.cli._serve.run", lambda *_, **__: pytest.fail("the node was started"))
    for name in ("CERT", "KEY", "CA"):
        monkeypatch.setenv(f"RAFTIFY_TLS_{name}", "file.pem")
    for option in [*app.params, *COMMANDS[0].params]:
        if option.envvar:
            word = f"{option.opts[0]}={key}"
            assert execute(["--debug", word, "serve"] if option in app.params else ["--debug", "serve", word]) == 2
            with monkeypatch.context() as patch:
                patch.setenv(option.envvar, key)
                assert execute(["--debug", "serve"]) == 2
    assert execute(["serve", "--log-dir", *key.split()]) == 2
    assert execute(["--debug", "status", f"raftify://127.0.0.1:0?tls_key={key}"]) == 2
    assert_hidden("".join(capsys.readouterr()) + caplog.text)
    assert not any(tmp_path.iterdir())
