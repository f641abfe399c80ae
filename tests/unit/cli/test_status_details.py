"""The releases, unknown fields and certificate warnings in `status` and `health`."""

import time

import pytest

from raftify_ffi.cli import _render
from raftify_ffi.cli._status import View, explained, status_table
from support.running.cli_runner import status_of, unreachable

DAY = 86_400


def test_the_table_shows_the_release_of_every_member(capsys: pytest.CaptureFixture[str]) -> None:
    leader = status_of(1, release="0.10.0", peers={"2": {"addr": "n:2"}, "3": {"addr": "n:3", "release": "0.9.0"}})
    _render.console().print(
        status_table(View({"n:1": leader, "n:2": status_of(2, release="0.10.0"), "n:3": unreachable("n:3")}))
    )
    rows = [line.split() for line in capsys.readouterr().out.splitlines() if " n:" in line]
    assert [(row[0], row[-1]) for row in rows] == [("1", "0.10.0"), ("2", "0.10.0"), ("3", "0.9.0")]


@pytest.mark.parametrize(
    ("fields", "is_healthy"),
    [
        ({"overloaded": True, "sustained_overload": True}, False),
        ({"overloaded": True, "sustained_overload": False}, True),
        ({"overloaded": False}, True),
    ],
)
def test_only_a_lasting_overload_is_unhealthy(fields: dict[str, bool], is_healthy: bool) -> None:
    healthy, why = View({"n:1": status_of(1, **fields), "n:2": status_of(2), "n:3": status_of(3)}).judge()
    assert (healthy, "overloaded" not in why) == (is_healthy, is_healthy)


def test_the_unknown_fields_and_roles_of_a_newer_release_are_passed_on(capsys: pytest.CaptureFixture[str]) -> None:
    peers = {"1": {"addr": "n:1", "connected": True, "zone": "a"}}
    newer = status_of(4, role="witness", peers=peers, zone="b", disk={"state": "ok", "room": 1, "inodes": 2})
    view = View({"n:1": status_of(1), "n:2": status_of(2), "n:3": status_of(3), "n:4": newer})

    _render.console().print(status_table(view))
    assert "witness" in capsys.readouterr().out
    assert view.judge()[0]
    assert (newer.raw["zone"], newer.raw["peers"]) == ("b", peers)


@pytest.mark.parametrize(
    ("days", "healthy", "text"),
    [
        (30.5, True, None),
        (29.5, True, "warning: the certificate of node 2 expires in 29 days"),
        (0.5, True, "warning: the certificate of node 2 expires within 2 days"),
        (-1, False, "the certificate of node 2 has expired"),
    ],
)
def test_a_certificate_is_reported_from_its_renewal_date_on(days: float, healthy: bool, text: str | None) -> None:
    expires = int(time.time() + days * DAY)
    second = status_of(2, certificate_expires=expires, certificate_renewal_due=expires - 30 * DAY)
    view = View({"n:1": status_of(1), "n:2": second, "n:3": status_of(3)})
    assert view.judge()[0] == healthy
    for shown in (view.judge()[1], explained(view).plain):
        assert text in shown if text else "certificate" not in shown


@pytest.mark.parametrize(("left", "warns"), [(3500, False), (600, True)])
def test_a_short_lived_certificate_is_reported_once_its_renewal_is_due(left: int, warns: bool) -> None:
    expires = int(time.time()) + left
    second = status_of(2, certificate_expires=expires, certificate_renewal_due=expires - 900)
    text = View({"n:1": status_of(1), "n:2": second, "n:3": status_of(3)}).judge()[1]
    assert "the certificate of node 2 expires within an hour" in text if warns else "certificate" not in text
