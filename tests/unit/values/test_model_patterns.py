"""The patterns of models take linear time. pydantic checks them before a call is logged, and older entries replay as before."""

import json
import random
import re
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated
from zoneinfo import ZoneInfo

import msgspec
import pytest
from msgspec import msgpack
from pydantic import BaseModel, Field, create_model

from raftify_ffi import InvalidArgument, Refused, Replicated, Since, command, query
from raftify_ffi._classes.definition.description import MethodDescription, ParameterDescription
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._model.prepare import PrepareBatch, Proposal
from raftify_ffi._old_data.slow_patterns import is_slow
from raftify_ffi._values.types.type_info import slow_patterns_in
from raftify_ffi._values.types.type_text import type_of
from raftify_ffi.cli._calls import values_of
from raftify_ffi.cli._exit import InvalidUsage
from support.replicated.replica import Replica, holder_of

ADDRESS_OR_NAME = r"^(([a-z0-9]+[._-]?)+@[a-z.]+|[a-z0-9]{3,})$"
Name = Annotated[str, Field(pattern=ADDRESS_OR_NAME)]
#: `re` would never finish with this.
LONG = "a" * 200


class Signup(BaseModel):
    name: Name


@dataclass
class Batch:
    signups: list[Signup]


class Team(BaseModel):
    lead: Name | None = None
    roles: dict[Name, tuple[int, Name]] = {}


def model_with(pattern):
    return create_model("Model", name=(str, Field(pattern=pattern)))


def call_with(value):
    """Returns a call that no caller has checked."""
    return msgpack.encode(["Holder", 1, "put", {"value": value}])


def put(replica, value):
    replica.apply(call_with(value))


def verdict_on(replica, value, format=10):
    batch = PrepareBatch([Proposal(call_with(value), None)], 0.0, 1, format, False, 0, lambda: None)
    (verdict,) = replica.machine.judge(batch, lambda _: False)
    return verdict


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Signup, Signup(name=LONG)),
        (Signup, {"name": LONG}),
        (Batch, Batch([Signup(name=LONG)])),
        (Team, Team(lead=LONG, roles={LONG: (1, LONG)})),
    ],
)
@pytest.mark.parametrize("format", [8, 9, 10])
def test_a_long_valid_value_is_accepted(annotation, value, format):
    holder = holder_of(annotation)
    replica = Replica(holder, format=format)
    replica.call(holder.put, value)
    assert LONG in repr(replica.call(holder.get))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Signup, {"name": "ann!"}),
        (Batch, {"signups": [{"name": "ann"}, {"name": "ann!"}]}),
        (Team, {"lead": "ann!", "roles": {}}),
        (Team, {"lead": None, "roles": {"ann": [1, "ann!"]}}),
        (Team, {"lead": None, "roles": {"ann!": [1, "ann"]}}),
    ],
)
def test_older_entries_reject_an_invalid_value_with_one_text(annotation, value):
    holder = holder_of(annotation)
    texts = set()
    for format in (8, 9):
        with pytest.raises(Refused, match="matching regex") as refused:
            put(Replica(holder, format=format), value)
        texts.add(str(refused.value))
    assert len(texts) == 1

    with pytest.raises(InvalidArgument, match="should match pattern"):
        signature_of(holder.put).write((value,), {})
    assert "should match pattern" in str(verdict_on(Replica(holder), value))


@pytest.mark.parametrize(
    ("pattern", "valid", "invalid"),
    [
        (r"^[a-z]+$", "ann", "ann\n"),
        (r"^\p{Lu}\w+$", "Émile", "émile"),
        (r"^(?i:[a-z]+-?)+$", LONG, LONG + "!"),
        (r"^(/[a-z]{1,255}){1,64}$", "/a/b", "a"),
        (re.compile(r"^(?!admin)"), "ann", "admin"),
    ],
)
@pytest.mark.parametrize("is_in_model", [True, False])
def test_from_format_10_only_the_leader_checks_a_command(pattern, valid, invalid, is_in_model):
    holder = holder_of(model_with(pattern) if is_in_model else Annotated[str, Field(pattern=pattern)])
    valid, invalid = ({"name": text} if is_in_model else text for text in (valid, invalid))
    replica = Replica(holder, format=10)

    assert replica.machine.judges_all_commands
    assert verdict_on(replica, valid) == call_with(valid)
    assert verdict_on(replica, invalid).code == "raftify.wrong_call"
    assert verdict_on(replica, invalid, format=9) == call_with(invalid)
    put(replica, invalid)  # another leader's pydantic may have accepted it


def test_the_leader_checks_a_call_that_has_time_zones():
    holder = holder_of(tuple[Signup, datetime])
    replica, noon = Replica(holder, format=10), datetime(2027, 1, 1, 12, tzinfo=ZoneInfo("Europe/Paris"))
    valid = replica.machine.interface.beginning("put") + signature_of(holder.put).write(
        ((Signup(name="ann"), noon),), {}
    )

    proposals = [Proposal(call, None) for call in (valid, valid.replace(b"ann", b"an!"))]
    verdicts = replica.machine.judge(PrepareBatch(proposals, 0.0, 1, 10, False, 0, lambda: None), lambda _: False)
    assert verdicts[0] == valid and "should match pattern" in str(verdicts[1])


def test_a_class_without_patterns_needs_no_verdicts():
    model = create_model("Model", count=(int, Field(gt=0)), name=(str, Field(max_length=5)))
    assert not Replica(holder_of(model)).machine.judges_all_commands


def test_the_leader_checks_the_calls_of_parts_and_of_older_callers():
    class Inner(Replicated):
        count: int = 0

        @command
        def add(self, signup: Signup, note: Annotated[str, Since(2)] = "") -> None:
            pass

    class Outer(Replicated, version=2):
        inners: dict[str, Inner]

        def __init__(self) -> None:
            self.inners = {}

    calls = [msgpack.encode(["Inner", 1, "add", {"signup": {"name": name}}, ["inners", "a"]]) for name in ("ann", "!")]
    batch = PrepareBatch([Proposal(call, None) for call in calls], 0.0, 2, 10, False, 0, lambda: None)
    valid, invalid = Replica(Outer, format=10).machine.judge(batch, lambda _: False)
    assert valid == calls[0] and "should match pattern" in str(invalid)


def test_a_long_invalid_value_is_rejected():
    with pytest.raises(Refused, match="matching regex"):
        put(Replica(holder_of(Signup), format=9), {"name": LONG + "!"})


def test_a_pattern_whose_moves_do_not_fit_in_the_cache_is_matched():
    pattern = r"^(a|b)*a[ab]{12}$"
    start = "".join(random.Random(0).choices("ab", k=8000))
    replica = Replica(holder_of(model_with(pattern)), format=9)

    put(replica, {"name": start + "a" + "b" * 12})
    with pytest.raises(Refused, match="matching regex"):
        put(replica, {"name": start + "b" + "a" * 12})


def test_the_signature_keeps_the_pattern_and_a_client_without_the_class_checks_it():
    text = signature_of(holder_of(Signup).put).kinds["value"].text
    assert f'pattern="{ADDRESS_OR_NAME}"' in text
    assert msgspec.convert({"name": LONG}, type_of(text)) == {"name": LONG}

    method = MethodDescription("put", "command", [ParameterDescription("value", text)], "None")
    assert values_of(method, [json.dumps({"name": LONG})], None)["value"]
    with pytest.raises(InvalidUsage, match=r"matching regex .* - at `\$\.name`"):
        values_of(method, [json.dumps({"name": LONG + "!"})], None)


def test_queries_and_added_fields_take_linear_time_too():
    class Profile(BaseModel):
        alias: Annotated[Name, Since(2)] = "none"

    class Members(Replicated, version=2):
        @command
        def add(self, profile: Profile) -> None:
            pass

        @query
        def length(self, signup: Signup) -> int:
            return len(signup.name)

    version, _ = signature_of(Members.add).write_oldest((Profile(alias=LONG),), {}, 1)
    answer = Replica(Members, format=8).machine.query(
        msgpack.encode(["Members", 2, "length", {"signup": {"name": LONG}}])
    )
    assert (version, msgpack.decode(answer)) == (2, len(LONG))


def test_a_slow_pattern_with_rare_syntax_is_checked_only_up_to_format_8():
    holder = holder_of(model_with(r"^(?i:[a-z]+-?)+$"))
    with pytest.raises(Refused, match="matching regex"):
        put(Replica(holder, format=8), {"name": "!"})

    replica = Replica(holder, format=9)
    put(replica, {"name": LONG + "!"})
    assert replica.state.values["a"].name == LONG + "!"


@pytest.mark.parametrize(
    ("pattern", "is_slow"),
    [
        (r"^(a+)+$", True),
        (r"^(a|aa)*$", True),
        (r"^(?:a{1,3}){1,40}$", True),
        (r"^a*a*a*a*a*a*b", True),
        ("^" + "a?" * 30 + "a" * 30, True),
        (r"^[a-z0-9_]{3,32}$", False),
        (r"^[^@]+@[^@]+\.[^@]+$", False),
        (r"^\+?\d{1,3}[- ]?\d{3}[- ]?\d{4}$", False),
        (r"^(\d{1,3}\.){3}\d{1,3}$", False),
        (r"^(red|green|blue)(ab)+$", False),
        (r"^[(+]+[)*]+\(a\+\)+$", False),
        (re.compile(r"^(?=.*\d)([a-z\d]+-?)+$"), False),
    ],
)
def test_only_a_pattern_that_may_backtrack_counts_as_slow(pattern, is_slow):
    argument = signature_of(holder_of(model_with(pattern)).put).kinds["value"]
    assert bool(slow_patterns_in(argument.info)) is is_slow


@pytest.mark.parametrize("seed", range(2))
def test_format_9_accepts_the_same_strings_as_re(seed):
    rng = random.Random(seed)
    atoms = ["a", "k", "S", ".", r"\d", r"\s", r"\S", "[a-k]", r"[^a\d]", r"\n", r"\.", "[]a]", "{", "é", "(a|)"]

    def expression(depth):
        if depth == 0:
            return rng.choice(atoms) + rng.choice(["", "", "?", "*", "+?", "{2}", "{1,2}"])
        first, second = expression(depth - 1), expression(depth - 1)
        return rng.choice([first + second, f"{first}|{second}", f"(?:{first}){rng.choice('*+?')}{second}"])

    patterns = [
        f"{rng.choice(['', '(?i)', '(?s)', '(?m)'])}{rng.choice(['^', ''])}({expression(2)}|a)+{rng.choice(['$', 'k'])}"
        for _ in range(15)
    ]
    assert all(map(is_slow, patterns))

    for pattern in patterns:
        model = create_model("Model", name=(Annotated[str, msgspec.Meta(pattern=pattern)], ...))
        replica = Replica(holder_of(model), format=9)
        for _ in range(40):
            text = "".join(rng.choices("aakKS.1 \n]{É\u017f\u212a\u07c1", k=rng.randrange(5)))
            if re.search(pattern, text):
                put(replica, {"name": text})
            else:
                with pytest.raises(Refused, match="matching regex"):
                    put(replica, {"name": text})
