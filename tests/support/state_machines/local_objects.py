"""Uses of an object without a node whose outcomes depend on the library format."""

import math
from datetime import datetime
from zoneinfo import ZoneInfo

from pydantic import BaseModel, ConfigDict, Field

from raftify_ffi import InvalidArgument, Table, Timed, command

BERLIN = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))


class Page[T](BaseModel):
    model_config = ConfigDict(frozen=True)
    item: T


class Signup(BaseModel):
    #: Format 9 does not check this pattern.
    team: str = Field(pattern=r"^(?i:[a-z]+-?)+$")


class Scratch(Timed, atomic=True):
    totals: Table[tuple[str, int], int]
    times: Table[int, datetime]
    page: Page[str] | None = None

    def __init__(self) -> None:
        super().__init__()
        self.totals = Table()
        self.times = Table()

    def on_alarm(self, name: str) -> None:
        self.times[1] = BERLIN

    @command
    def short_bound(self) -> str:
        return str(list(self.totals.scan(("a",))))

    @command
    def named_zone(self) -> str:
        self.times[1] = BERLIN
        return "stored"

    @command
    def nan_alarm(self) -> str:
        self.alarms.set("bell", math.nan)
        return "set"

    @command
    def generic_model(self) -> str:
        self.page = Page(item="a")
        return "assigned"

    @command
    def sign_up(self, signup: Signup) -> str:
        return signup.team


#: Each use of an object, with its outcomes in the formats 8 and 9.
USES = {
    "short bound": (lambda one: one.short_bound(), "TypeError", "[]"),
    "short bound outside a command": (lambda one: list(one.totals.scan(("a",))), "TypeError", "[]"),
    "named zone": (lambda one: one.named_zone(), "stored UTC+01:00", "stored Europe/Berlin"),
    "named zone in on_alarm": (lambda one: one.on_alarm("bell"), "None UTC+01:00", "None Europe/Berlin"),
    "nan alarm": (lambda one: one.nan_alarm(), "set", "ValueError"),
    "nan alarm outside a command": (lambda one: one.alarms.set("bell", math.nan), "None", "ValueError"),
    "generic model": (lambda one: one.generic_model(), "TypeError", "assigned"),
    "slow pattern": (lambda one: one.sign_up(Signup.model_construct(team="!")), "InvalidArgument", "!"),
}
IN_FORMAT_8 = {name: in_format_8 for name, (_, in_format_8, _) in USES.items()}
IN_FORMAT_9 = {name: in_format_9 for name, (_, _, in_format_9) in USES.items()}
#: A direct call has the newest format, which checks every pattern, but it stores no named zone.
IN_DIRECT_CALL = IN_FORMAT_9 | {name: IN_FORMAT_8[name] for name in USES if name.startswith(("named zone", "slow"))}


def outcome(name, cls=Scratch):
    use, _, _ = USES[name]
    scratch = cls()
    try:
        result = use(scratch)
    except (InvalidArgument, TypeError, ValueError) as error:
        return type(error).__name__
    return " ".join([str(result), *(str(one.tzinfo) for one in scratch.times.values())])


def outcomes():
    return {name: outcome(name) for name in USES}
