"""The calls with which a node fires the alarms of a datastore. The log has only the entries that they become."""

from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec import msgpack

from ..._formats import INTERNAL_PREFIX
from ..state.log_entries import Turn

#: Nodes reject it from clients. A leader of an earlier release rejects such a call, and fires the alarms itself.
ALARM_PREFIX: Final = INTERNAL_PREFIX + b"alarm"


class _Call(msgspec.Struct, array_like=True):
    turn: Turn


class StartTurn(_Call, tag="start"):
    """Records an attempt for the alarms that have been due for longest."""

    max_alarms: int


class FireAlarm(_Call, tag="fire"):
    """Runs the handler if the leader is taking this turn, and has time left in it. The attempt ends in any case."""

    name: str


class EndTurn(_Call, tag="end"):
    """Ends the attempts that remain of a turn which is over."""

    #: For how many seconds each handler has run. None if the node that knew this is gone.
    durations: dict[str, float] | None


AlarmCall = StartTurn | FireAlarm | EndTurn

_decode: Final = msgpack.Decoder(AlarmCall).decode


def encode_alarm_call(call: AlarmCall) -> bytes:
    return ALARM_PREFIX + msgpack.encode(call)


def decode_alarm_call(data: bytes) -> AlarmCall:
    call: AlarmCall = _decode(memoryview(data)[len(ALARM_PREFIX) :])
    return call


@dataclass
class OwnTurn:
    """What a leader knows about the turn that it is taking. It is not replicated, and running the calls fills it in."""

    turn: Turn
    names: list[str] = field(default_factory=list)
    #: For how many seconds each handler has run, and their sum.
    durations: dict[str, float] = field(default_factory=dict)
    seconds: float = 0.0
    #: Why each handler has failed.
    errors: dict[str, str] = field(default_factory=dict)
    #: Whether the disks had no room even for recording a failure.
    is_disk_short: bool = False
