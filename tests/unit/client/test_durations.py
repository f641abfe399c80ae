"""Every public argument, setting and option that takes a time accepts all forms of a duration."""

import inspect
import math
import re
from annotationlib import Format
from datetime import timedelta

import click
import pytest

from raftify_ffi import Config, InvalidArgument, InvalidConfig, RaftConfig, RaftServiceClient, RaftTimeout, Timed, kit
from raftify_ffi._ffi.durations import to_seconds
from raftify_ffi.cli import _app
from support.kit.clock import later

TIME_NAME = re.compile(r"(.*_)?(timeout|ttl|lease|delay|span|interval|seconds|retry_in|expires)|hung_.*")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("500ms", 0.5),
        ("1h30m", 5400),
        (" 1h 30m ", 5400),
        ("1m1ms", 60.001),
        ("1.5d", 129_600),
        ("90", 90),
        ("1h 1m 30", 3690),
        ("-1m90s", -150),
    ],
)
def test_a_string_is_the_sum_of_its_parts(text, seconds):
    assert to_seconds(text) == seconds


@pytest.mark.parametrize("value", ["", "ms", "1h30", "1.2.3s", "1M", "5 m", "1hh", "1h-5m", "-s", b"5", True, None])
def test_other_values_are_not_durations(value):
    assert math.isnan(to_seconds(value))


@pytest.mark.parametrize("text", ["1h 30", "1d 12", "10 000", "1 500ms", "30 1h", "1s 500", "1m 500", "5ms 5", "1m x"])
def test_a_number_without_a_clear_unit_is_not_a_duration(text):
    assert math.isnan(to_seconds(text))


def test_an_alarm_in_an_old_log_entry_keeps_its_duration():
    timed = Timed()
    timed.alarms.raft._format = 2
    timed.alarms.set("old", "1h 30")
    assert timed.alarms.fresh["old"][1] == 3630
    timed.alarms.raft._format = 3
    with pytest.raises(ValueError, match="'1h 30' is not a valid duration"):
        timed.alarms.set("new", "1h 30")


@pytest.mark.parametrize("settings", [Config, RaftConfig])
def test_every_time_setting_takes_every_form(settings):
    parameters = inspect.signature(settings, annotation_format=Format.STRING).parameters
    names = [name for name, one in parameters.items() if "Duration" in one.annotation]
    assert len(names) >= 2
    for name in names:
        text, seconds = ("50ms", 0.05) if name == "tick_interval" else ("1m30s", 90)
        assert settings(**{name: text}) == settings(**{name: timedelta(seconds=seconds)}) == settings(**{name: seconds})
        with pytest.raises(InvalidConfig, match=f"{name}: 'soon' must be a non-negative duration"):
            settings(**{name: "soon"})


def test_no_option_of_the_command_line_takes_only_a_number_of_seconds():
    def options(command, context):
        yield from command.params
        for name in command.list_commands(context) if isinstance(command, click.Group) else ():
            yield from options(command.get_command(context, name), context)

    (root,) = {one for one in vars(_app).values() if isinstance(one, click.Group)}
    times = [one for one in options(root, click.Context(root)) if TIME_NAME.fullmatch(one.name)]
    assert len(times) > 20
    for option in times:
        assert to_seconds(option.type.convert("1m500ms", option, None)) == 60.5, option.name


async def test_calls_take_every_form_of_a_timeout(raft_cluster):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    raft = cluster.nodes[0].raft
    async with RaftServiceClient.connect(raft.addr) as client:
        for call in (raft.read, raft.snapshot, client.status, client.get_peers, client.snapshot):
            await call(timeout="1m30s")
            await call(timeout=timedelta(minutes=1))
            with pytest.raises(InvalidArgument, match=r"timeout='soon'.*'1h30m'"):
                await call(timeout="soon")
        assert await raft.readyz(timeout="1m") == (200, "ok")
        with pytest.raises(RaftTimeout, match=r"after 0\.001 s"):
            await raft.wait(timeout="1ms")
        shared = kit.on(client).within("1m")
        async with shared.lock("a", ttl="1h30m"):
            with pytest.raises(kit.NotAcquired):
                await shared.lock("a", timeout="0ms").__aenter__()
        with pytest.raises(kit.QueueEmpty):
            await shared.queue("a").take(timeout=timedelta())


def test_an_alarm_takes_a_duration():
    class Bell(Timed):
        rung: list[str]

        def __init__(self):
            super().__init__()
            self.rung = []

        def on_alarm(self, name):
            self.rung.append(name)

    bell = Bell()
    bell.alarms.set("text", "1m30s")
    bell.alarms.set("timedelta", timedelta(seconds=100))
    later(bell, 89)
    assert bell.rung == []
    later(bell, 2)
    assert bell.rung == ["text"]
    later(bell, 10)
    assert bell.rung == ["text", "timedelta"]
