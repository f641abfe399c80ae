"""`local=` in Django: requests as read scopes, test databases, and the system check."""

import io
import json
import os
import sys
from contextlib import ExitStack, closing
from functools import partial
from urllib.request import ProxyHandler, build_opener

import pytest
from asgiref.testing import ApplicationCommunicator
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.test import override_settings
from django.urls import path

from raftify_ffi.contrib.django.db import _checks
from raftify_ffi.dbapi._url import parse_url
from support.harness import ProcessCluster, serve
from support.locations import PROGRAMS
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.child_environment import environment
from support.running.processes import Process, free_ports, run_command
from support.sql.django_databases import ENGINE, registered, wrapper
from support.sql.local_read_checks import barriers_of_three_queries, exact_barriers


@pytest.fixture
def url(sql_addr):
    return f"raftify://{sql_addr}?timeout={TIMEOUT}&local={sql_addr}"


@pytest.fixture
def database(url):
    with registered(NAME=url) as connection:
        yield connection


@pytest.fixture
def connection(database):
    """A connection whose barriers can be counted."""
    with exact_barriers():
        database.cursor().execute("SELECT 1")  # checks the local node
        yield database


def barriers(connection):
    return barriers_of_three_queries(lambda sql: connection.cursor().execute(sql))


def site(view):
    class Urls:
        urlpatterns = (path("", view),)

    return override_settings(ROOT_URLCONF=Urls, MIDDLEWARE=[], DEBUG_PROPAGATE_EXCEPTIONS=True)


def get(view):
    with site(view):
        response = WSGIHandler()({"REQUEST_METHOD": "GET", "wsgi.input": io.BytesIO()}, lambda *_: None)
    try:
        return b"".join(response).decode()
    finally:
        response.close()


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize("response", [HttpResponse, StreamingHttpResponse])
def test_each_request_takes_one_barrier_until_its_response_is_closed(connection, response, is_persistent):
    def request():
        if not is_persistent:
            connection.close()
        return get(lambda _: response(barriers(connection) for _ in range(1)))

    assert [request(), request()] == ["1", "1"]
    assert barriers(connection) == 3


def test_a_request_does_not_continue_the_scope_of_one_that_never_finished(connection):
    def crash(_):
        barriers(connection)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        get(crash)
    assert get(lambda _: HttpResponse(barriers(connection))) == "1"


async def test_an_asgi_request_takes_one_barrier(connection, url):
    def view(_):
        with closing(wrapper(NAME=url)) as own:  # each request has a new thread
            return HttpResponse(barriers(own))

    async def request():
        application = ApplicationCommunicator(ASGIHandler(), {"type": "http", "method": "GET", "path": "/"})
        await application.send_input({"type": "http.request"})
        _, body = [await application.receive_output(TIMEOUT) for _ in range(2)]
        await application.wait(TIMEOUT)
        return body["body"]

    with site(view):
        assert await request() == b"1"


def test_refresh_and_a_scope_inside_a_request_take_a_new_barrier(connection):
    def view(_):
        counts = [barriers(connection), barriers(connection)]
        connection.refresh()
        counts.append(barriers(connection))
        with connection.read_scope():
            counts.append(barriers(connection))
        return HttpResponse(str([*counts, barriers(connection)]))

    assert get(view) == "[1, 0, 1, 1, 0]"


def test_a_scope_outside_a_request_takes_one_barrier(connection):
    with connection.read_scope():
        assert barriers(connection) == 1


@pytest.mark.deep
@pytest.mark.parametrize("server", ["sync", "gthread", "gevent", "uvicorn"])
def test_real_servers_make_each_request_a_scope(url, tmp_path, server):
    (port,) = free_ports(1)
    if server == "uvicorn":
        command, ready = ["uvicorn", "django_local_site:asgi", f"--port={port}", "--lifespan=off"], "Uvicorn running"
    else:
        pytest.importorskip("gevent")
        command, ready = ["gunicorn", "django_local_site:wsgi", "-k", server, "-t0", f"-b127.0.0.1:{port}"], "Booting"
    variables = environment() | {"DATABASE_URL": url, "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}
    variables["PYTHONPATH"] += f"{os.pathsep}{PROGRAMS}"

    def page(name):
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/{name}", timeout=TIMEOUT) as reply:
            return reply.read().decode()

    with ExitStack() as stack:
        process = stack.enter_context(Process([sys.executable, "-m", *command], tmp_path, variables))
        stack.callback(process.kill_group)
        process.wait_for_line(ready)
        page("plain")  # checks the local node
        for name, count in {"plain": "1", "streaming": "1", "background": "3"}.items():
            assert page(name) == count, name
        if server != "gevent":  # under gevent, Django forbids the queries of async views
            assert page("asynchronous") == "1"


@pytest.mark.parametrize(
    ("database", "is_local"),
    [
        ({"NAME": "raftify://ann:1?local=ann:1"}, True),
        ({"HOST": "ann:1", "OPTIONS": {"local": "ann:1"}}, True),
        ({"HOST": "ann:1", "OPTIONS": {"local": None}}, False),
    ],
)
def test_a_test_database_replaces_the_local_node_with_its_own(database, is_local):
    settings = parse_url(wrapper(**database).creation._new_url())
    assert settings.local == (settings.addrs[0] if is_local else None) != "ann:1"


def local_reports(url):
    return [one for one in _checks._check(wrapper(NAME=url)) if one.id != "raftify.E003"]


def test_the_check_accepts_the_local_node_and_only_warns_while_it_is_down(database, sql_addr, url):
    eventually("the check passes", lambda: local_reports(url) == [])
    down = f"127.0.0.1:{free_ports(1)[0]}"
    reports = partial(local_reports, f"raftify://{sql_addr}?local={down}")
    eventually("the check warns", lambda: [(one.id, down in one.msg) for one in reports()] == [("raftify.W004", True)])


def test_the_check_rejects_a_node_on_another_host(url, monkeypatch):
    monkeypatch.setattr("raftify_ffi._sql.local.node.host_id", lambda: "another kernel")
    (error,) = eventually("the check fails", lambda: [one for one in local_reports(url) if one.is_serious()])
    assert error.id == "raftify.E004"
    assert "runs on another host; name the one on this host" in error.msg


@pytest.mark.deep
def test_manage_py_check_names_a_missing_permission_and_its_cure(tmp_path):
    command = [sys.executable, "-m", "django", "check", "--settings=django_notes.settings", f"--pythonpath={PROGRAMS}"]
    if os.geteuid() == 0:
        need("setpriv")
        command[:0] = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
    addr, file = f"127.0.0.1:{free_ports(1)[0]}", tmp_path / "logs/sql-1/data.db"
    databases = json.dumps({"default": {"HOST": addr, "OPTIONS": {"local": addr}}})
    check = partial(run_command, command, tmp_path, environment() | {"DATABASES": databases}, TIMEOUT)
    with ProcessCluster(tmp_path, serve("--sql", "--on-connect", f"{ENGINE}:add_functions"), {1: addr}):
        eventually("the check passes", lambda: "no issues" in check().stdout)
        file.chmod(0o200)
        report = eventually("the check fails", lambda: (done := check()).returncode and done.stderr)
    assert all(part in report for part in ("raftify.E004", f"may not read {file}", "chmod g+r")), report
