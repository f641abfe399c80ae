"""Every public argument, setting and option that takes a time accepts all forms of a duration."""

import inspect
import re
from annotationlib import Format

from support.compat.interface import python as interface

TIME_NAME = re.compile(r"(.*_)?(timeout|ttl|lease|delay|span|interval|seconds|retry_in|expires)|hung_.*")
#: Parameters that are annotated as floats or named like times, but do not take a duration from the application.
NOT_DURATIONS = re.compile(
    r".*\.(rate|progress|time|last_seen|uptime|left)|.*\.(LeaseLost|Leadership|Election)\.__init__\..*"
    r"|.*\.RaftConfig\.settings\..*|.*\.(Timed|Leases|Queues|Dicts|Limits|Channels)\..*"
    r"|.*\.(hit_moving_window\.now|hit_sliding_window\.weight|with_headroom\.share)"
)


def public_parameters():
    for name in interface.facts():
        member = interface.look_up(name)
        member = getattr(member, "__func__", member)
        if inspect.isfunction(member) and member.__code__.co_filename != "<string>":  # not a generated __init__
            for parameter in inspect.signature(member, annotation_format=Format.STRING).parameters.values():
                yield f"{name}.{parameter.name}", parameter


def test_every_public_time_parameter_is_annotated_as_a_duration():
    """mypy then rejects any code that uses such a parameter as a number without converting it."""
    times = {
        name: str(parameter.annotation)
        for name, parameter in public_parameters()
        if TIME_NAME.fullmatch(parameter.name) or re.match(r"float\b", str(parameter.annotation))
    }
    assert len(times) > 100
    numbers = [name for name, annotation in times.items() if not re.match(r"(Duration|Timeout)\b", annotation)]
    assert [name for name in numbers if not NOT_DURATIONS.fullmatch(name)] == []
