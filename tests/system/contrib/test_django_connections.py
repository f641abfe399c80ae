"""Django opens a connection for each request."""

from contextlib import contextmanager

import pytest
from django.db import OperationalError

from raftify_ffi import ClusterMismatch, dbapi
from raftify_ffi._client.client_caller import ClientCaller
from raftify_ffi.contrib.django.db import _test_databases
from support.harness import ProcessCluster, serve
from support.polling import TIMEOUT
from support.running.processes import free_ports
from support.sql.django_databases import registered


@pytest.fixture
def queries(monkeypatch):
    """The queries that clients send."""
    sent, ask = [], ClientCaller.ask
    monkeypatch.setattr(
        ClientCaller,
        "ask",
        lambda caller, query, *rest, **named: sent.append(query) or ask(caller, query, *rest, **named),
    )
    return sent


def request(connection, sql="SELECT 1"):
    try:
        return connection.cursor().execute(sql).fetchall()
    finally:
        connection.close_if_unusable_or_obsolete()


def test_only_the_first_connection_asks_for_the_version(sql_addr, queries):
    with registered(HOST=sql_addr, OPTIONS={"timeout": TIMEOUT}) as connection:
        ((version,),) = request(connection, "SELECT sqlite_version()")
        queries.clear()
        assert [request(connection) for _ in range(3)] == [[(1,)]] * 3
        assert connection.get_database_version() == tuple(map(int, version.split(".")))
        assert len(queries) == 3


@pytest.mark.deep
def test_new_connections_follow_a_replaced_cluster(tmp_path):
    addrs = [f"127.0.0.1:{free_ports(1)[0]}"]

    @contextmanager
    def new_cluster(name):
        with ProcessCluster(tmp_path / name, serve("--sql"), {1: addrs[0]}):
            db = dbapi.connect(f"raftify://localhost:{addrs[0].split(':')[1]}", TIMEOUT)  # it has another client
            db.executescript(f"CREATE TABLE {name} (a)")
            db.close()
            yield

    with registered(HOST=addrs[0]) as connection, registered(HOST=addrs[0], CONN_MAX_AGE=None) as persistent:
        with new_cluster("first"):
            assert request(connection, "SELECT * FROM first") == request(persistent, "SELECT * FROM first") == []
        with new_cluster("second"):
            assert request(connection, "SELECT * FROM second") == []
            with pytest.raises(OperationalError) as raised:
                request(persistent)
            assert isinstance(raised.value.__cause__.__cause__, ClusterMismatch)
            assert request(persistent, "SELECT * FROM second") == request(connection, "SELECT * FROM second") == []


@pytest.mark.parametrize(
    ("options", "expected"),
    [("", 15), ("timeout=20", 20), ("statement_timeout=600", 600), ("statement_timeout=600&leader_timeout=9", 9)],
)
def test_the_default_leader_timeout_shortens_no_timeout_of_the_user(sql_addr, options, expected):
    with registered(NAME=f"raftify://{sql_addr}?{options}") as connection:
        connection.ensure_connection()
        assert connection.connection.session.settings.leader_timeout == expected


def test_without_a_majority_requests_fail_before_their_own_timeouts(tmp_path):
    # The leader must step down well within `leader_timeout`.
    cluster = ProcessCluster(tmp_path, serve("--sql", raft={"election_tick": 10}), 2)
    url = f"raftify://{cluster[1].addr}?timeout=3600&statement_timeout=3600"
    with cluster, registered(NAME=f"{url}&leader_timeout=3") as connection:
        request(connection, "CREATE TABLE t (a)")
        cluster[2].kill()
        for sql in ("SELECT 1", "INSERT INTO t VALUES (1)", "BEGIN IMMEDIATE"):
            with pytest.raises(OperationalError, match=r"no leader for leader_timeout=3s|the leader did not reply"):
                request(connection, sql)
        cluster[2].start()
        dbapi.connect(url).close()
        assert request(connection, "INSERT INTO t VALUES (2) RETURNING a") == [(2,)]


def test_a_query_at_import_during_tests_raises_a_database_error(monkeypatch):
    monkeypatch.setattr(_test_databases, "is_test_environment", lambda: True)
    with registered(HOST="real.invalid:1") as connection, pytest.raises(OperationalError, match="the real cluster"):
        connection.cursor()
