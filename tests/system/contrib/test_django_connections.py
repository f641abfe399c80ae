"""Django opens a connection for each request."""

from contextlib import ExitStack

import pytest
from django.db import OperationalError
from django_databases import registered
from kit_nodes import PATIENCE_S
from processes import free_ports
from sql_nodes import node

from raftify_ffi import ClusterMismatch, dbapi
from raftify_ffi._client.client_caller import ClientCaller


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
    with registered(HOST=sql_addr, OPTIONS={"timeout": PATIENCE_S}) as connection:
        ((version,),) = request(connection, "SELECT sqlite_version()")
        queries.clear()
        assert [request(connection) for _ in range(3)] == [[(1,)]] * 3
        assert connection.get_database_version() == tuple(map(int, version.split(".")))
        assert len(queries) == 3


@pytest.mark.deep
def test_new_connections_notice_an_outage_and_follow_a_replaced_cluster(tmp_path, queries):
    addrs = [f"127.0.0.1:{free_ports(1)[0]}"]

    def new_cluster(name):
        (tmp_path / name).mkdir()
        process = node(tmp_path / name, 1, addrs)
        with ExitStack() as stack:
            stack.enter_context(process)
            db = dbapi.connect(f"raftify://localhost:{addrs[0].split(':')[1]}", PATIENCE_S)  # it has another client
            db.executescript(f"CREATE TABLE {name} (a)")
            db.close()
            return stack.pop_all()

    with registered(HOST=addrs[0]) as connection, registered(HOST=addrs[0], CONN_MAX_AGE=None) as persistent:
        with new_cluster("first"):
            assert request(connection, "SELECT * FROM first") == request(persistent, "SELECT * FROM first") == []
        with new_cluster("second"):
            assert request(connection, "SELECT * FROM second") == []
            with pytest.raises(OperationalError) as raised:
                request(persistent)
            assert isinstance(raised.value.__cause__.__cause__, ClusterMismatch)
            assert request(persistent, "SELECT * FROM second") == request(connection, "SELECT * FROM second") == []
        connection.ensure_connection()
        connection.connection.session.settings.statement_timeout = 0.1
        queries.clear()
        with pytest.raises(OperationalError):
            request(connection)
        assert len(queries) == 1
        with pytest.raises(OperationalError):
            connection.ensure_connection()
