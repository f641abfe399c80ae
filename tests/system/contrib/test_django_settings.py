"""The forms of an entry in `DATABASES`, including those that dj-database-url and django-environ produce."""

from dataclasses import replace
from pathlib import Path

import pytest
from django.core.exceptions import ImproperlyConfigured

import raftify_ffi.contrib.django.database_url
from raftify_ffi.contrib.django.db import _checks
from raftify_ffi.contrib.django.db._settings import checked_url
from raftify_ffi.dbapi._url import parse_url
from support.infrastructure.secrets import new_secret, token_of
from support.polling import TIMEOUT
from support.running.processes import free_ports
from support.sql.django_databases import ENGINE, registered, wrapper

TLS = "tls_cert=/etc/a%20b/c.pem&tls_key=%2Fetc%2Fk%26.pem&tls_ca=ca%2B.pem"
URLS = [
    "raftify://ann:7001",
    "raftify://ann:7001/",
    "raftify://ann:7001?node=bob:7002&node=eve:7003&node=10.0.0.4:1&node=db_5.example.com:7001",
    "sqlite+raftify://ann:7001/?node=bob:7001&node=eve:7001",
    "raftify://[::1]:7001",
    "raftify://[2001:db8::1]:7001?node=[2001:db8::2]:7001&node=%5B::3%5D:7001",
    f"raftify://ann:7001?node=bob:7001&{TLS}&tls_server_name=42",
    "raftify://ann:7001?timeout=30&statement_timeout=2m&foreign_keys=true&level=stale",
    "raftify://ann:7001?timeout=0.5&statement_timeout=90&foreign_keys=0",
    "raftify://ann:7001?timeout=0",
    "raftify://ann:7001?token_file=/run/secrets/token&insecure=true",
    "raftify://ann:7001?node=bob:7001&local=127.0.0.1:7001",
    "raftify://ann:7001?local=[::1]:7001",
]


@pytest.fixture(params=["dj_database_url", "environ"])
def from_url(request, monkeypatch):
    """Returns a function that reads `DATABASE_URL` with one of the libraries."""
    library = pytest.importorskip(request.param)

    def read(url):
        monkeypatch.setenv("DATABASE_URL", url)
        if request.param == "environ":
            return library.FileAwareEnv().db()
        return library.config(conn_max_age=600, conn_health_checks=True, disable_server_side_cursors=True)

    return read


def session_settings(**database):
    params = wrapper(**database).get_connection_params()
    settings = parse_url(params["url"], params["timeout"])
    return replace(settings, addrs=list(settings.addrs))


@pytest.mark.parametrize("url", URLS)
def test_a_database_url_means_the_same_as_in_name(from_url, url):
    database = from_url(url)
    assert database["ENGINE"] == ENGINE
    assert session_settings(**database) == session_settings(NAME=url)


def test_a_database_url_connects_through_its_last_node(from_url, sql_addr):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    options = f"timeout={TIMEOUT}&transaction_mode=deferred&init_command=PRAGMA+query_only%3D1"
    with registered(**from_url(f"raftify://{first}?node={second}&node={sql_addr}&{options}")) as connection:
        assert connection.cursor().execute("PRAGMA query_only").fetchall() == [(1,)]
        assert connection.cursor().execute("SELECT 1 + 1").fetchall() == [(2,)]
        assert connection.transaction_mode == "DEFERRED"


def test_django_environ_keeps_its_own_options_and_other_schemes():
    read = pytest.importorskip("environ").Env.db_url_config
    database = read("raftify://ann:1?node=bob:1&node=eve:1&conn_max_age=60&atomic_requests=True", engine="mine")
    assert (database["CONN_MAX_AGE"], database["ATOMIC_REQUESTS"], database["ENGINE"]) == (60, True, "mine")
    assert database["OPTIONS"] == {"node": ["bob:1", "eve:1"]}
    assert read("postgres://ann/shop?node=1&node=2")["OPTIONS"] == {"node": 1}
    assert read("sqlite://:memory:")["NAME"] == ":memory:"


@pytest.mark.parametrize(
    ("database", "url"),
    [
        ({"HOST": "ann", "PORT": 7001}, "raftify://ann:7001"),
        ({"HOST": "ann:7001", "NAME": None, "PORT": None, "USER": None}, "raftify://ann:7001"),
        ({"HOST": "::1", "PORT": "7001"}, "raftify://[::1]:7001"),
        ({"HOST": "ann, [::1],[::2]:2 ,eve:3", "PORT": " 1"}, "raftify://ann:1?node=[::1]:1&node=[::2]:2&node=eve:3"),
        ({"HOST": ["ann", "bob"], "PORT": 1, "OPTIONS": {"node": "eve"}}, "raftify://ann:1?node=bob:1&node=eve:1"),
        ({"HOST": "ann:1", "OPTIONS": {"tls_ca": None, "level": "", "sslmode": "prefer"}}, "raftify://ann:1"),
        (
            {
                "NAME": "raftify://ann:1?tls_ca=a",
                "OPTIONS": {"tls_cert": Path("c"), "tls_key": "k", "sslmode": "require"},
            },
            "raftify://ann:1?tls_ca=a&tls_cert=c&tls_key=k",
        ),
        ({"HOST": "ann:1", "OPTIONS": {"local": "[::1]:1"}}, "raftify://ann:1?local=[::1]:1"),
        ({"NAME": "raftify://ann:1?timeout=1", "OPTIONS": {"timeout": 9}}, "raftify://ann:1?timeout=9"),
    ],
)
def test_host_port_and_options_describe_a_url(database, url):
    assert session_settings(**database) == session_settings(NAME=url)
    client = wrapper(**database).client
    assert checked_url(client.connection) in client.settings_to_cmd_args_env(client.connection.settings_dict, [])[0]


@pytest.mark.parametrize(
    ("database", "message"),
    [
        ({}, r"DATABASES\['default']\['NAME'] is ''; set it to the URL"),
        ({"NAME": Path("db.sqlite3")}, r"\['NAME'] is 'db.sqlite3'; set it to the URL"),
        ({"NAME": "raftify://ann"}, r"\['NAME'] is invalid: 'ann' is not the address"),
        ({"NAME": "raftify://ann:1/shop"}, r"\['NAME'] is invalid: .* remove the path"),
        ({"HOST": "ann"}, r"\['PORT'] is ''; set it to the port of the node 'ann'"),
        ({"HOST": "ann", "PORT": "1?level=stale"}, r"\['PORT'] is '1\?level=stale'"),
        ({"HOST": "ann", "PORT": 70000}, r"\['default'] is invalid: 'ann:70000' is not the address"),
        ({"HOST": "raftify://me:hunter2@ann:1"}, r"\['HOST'] is invalid; list each node"),
        ({"HOST": "ann:1", "NAME": "staging"}, r"\['NAME'] is 'staging', but a cluster has only one database"),
        ({"HOST": "ann:1", "OPTIONS": {"tls_ca": "a"}}, r"tls_cert is missing"),
        ({"HOST": "ann:1", "OPTIONS": {"level": ["stale", "stale"]}}, r"level is repeated"),
        ({"HOST": "ann:1", "OPTIONS": {"sslmode": "require"}}, r"\['sslmode'] requires TLS; authenticate with"),
        ({"NAME": "raftify://ann:1", "HOST": "bob"}, r"\['HOST'] cannot be combined with a URL in NAME"),
        ({"NAME": "raftify://ann:1", "OPTIONS": {"node": "bob:1"}}, r"\['node'] cannot be combined with a URL"),
        ({"NAME": "raftify://ann:1", "PASSWORD": "hunter2"}, r"\['PASSWORD'] is not used .* tls_cert"),
        ({"NAME": "raftify://ann:1", "OPTIONS": {"pool": True}}, r"\['OPTIONS']\['pool'] is unknown; use init_command"),
        ({"NAME": "raftify://ann:1", "OPTIONS": {"timeout": "x"}}, r"\['OPTIONS'] is invalid: timeout='x'"),
        ({"NAME": "raftify://ann:1", "OPTIONS": {"transaction_mode": "x"}}, r"\['transaction_mode'] is improperly"),
    ],
)
def test_a_wrong_setting_is_named(database, message):
    with pytest.raises(ImproperlyConfigured, match=message) as raised:
        wrapper(**database).get_connection_params()
    assert "hunter2" not in str(raised.value)


def test_aliases_share_a_test_database_only_if_they_share_a_cluster():
    first, same, other = (wrapper(HOST="ann", PORT=port).creation.test_db_signature() for port in (1, "1", 2))
    assert first == same != other


@pytest.mark.parametrize(
    ("is_atomic", "mode", "warns"),
    [
        (True, None, True),
        (True, "immediate", True),
        (True, "EXCLUSIVE", True),
        (True, "deferred", False),
        (False, None, False),
    ],
)
def test_atomic_requests_with_immediate_transactions_are_a_warning(sql_addr, is_atomic, mode, warns):
    with registered(HOST=sql_addr, ATOMIC_REQUESTS=is_atomic, OPTIONS={"transaction_mode": mode}) as connection:
        found = [one for one in _checks.check_databases([connection.alias]) if one.id == "raftify.W003"]
    assert len(found) == warns
    for warning in found:
        assert not warning.is_serious()
        assert all(choice in warning.hint for choice in ("transaction.atomic()", "DEFERRED", "non_atomic_requests"))


def test_the_check_escapes_what_the_nodes_say(sql_addr, monkeypatch):
    monkeypatch.setattr(_checks, "_TIMEOUT_S", TIMEOUT)
    monkeypatch.setattr(_checks, "_functions_of", lambda *_: raftify_ffi.Refused("\x1b[2J\nforged"))
    with registered(HOST=sql_addr) as connection:
        (warning,) = _checks.check_databases([connection.alias])
    assert warning.msg.endswith(r"could not be checked: \x1b[2J\nforged")


@pytest.mark.parametrize("source", ["option", "variable"])
def test_a_token_satisfies_sslmode_and_then_never_falls_back_to_plaintext(source, monkeypatch):
    options = {"sslmode": "require"}
    if source == "option":
        options["token_file"] = "token"
    else:
        monkeypatch.setenv("RAFTIFY_ACCESS_TOKEN_FILE", "token")
    monkeypatch.setenv("RAFTIFY_INSECURE", "1")

    assert parse_url(checked_url(wrapper(HOST="ann:1", OPTIONS=options))).credentials.insecure is False
    with pytest.raises(ImproperlyConfigured, match="requires TLS; remove the option insecure"):
        checked_url(wrapper(HOST="ann:1", OPTIONS={**options, "insecure": True}))


def test_a_token_in_the_wrong_setting_is_rejected_and_not_shown():
    token = token_of(new_secret())
    databases = [{"NAME": token}, {"HOST": token}, {"HOST": "ann", "PORT": token}]
    databases += [{"HOST": "ann:1", "PASSWORD": token}, {"HOST": "ann:1", "OPTIONS": {"token": token}}]
    for database in [*databases, {"HOST": "ann:1", "OPTIONS": {"token_file": token}}]:
        with pytest.raises(ImproperlyConfigured) as raised:
            checked_url(wrapper(**database))
        assert token[-30:] not in f"{raised.value} {raised.value.__context__}"
