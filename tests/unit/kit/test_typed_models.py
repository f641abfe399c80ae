"""Typed handles accept pydantic models (docs/kit/dicts.md)."""

import math
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import BaseModel, EmailStr, Field, HttpUrl, SecretStr, computed_field, create_model, field_validator

from raftify_ffi import InvalidArgument, Refused, kit
from raftify_ffi.kit._common.typed import timer_value, value_codec
from support.polling import TIMEOUT
from support.replicated.object_types import CASES, Cat, Dog, Draft, Event, Kind, Level, Saved


class Mail(BaseModel, extra="forbid"):
    to: EmailStr
    copies: int = Field(1, ge=1, alias="numberOfCopies")


class NewMail(Mail):
    id: UUID = Field(default_factory=uuid4)
    reply_to: str = Field(default_factory=lambda fields: fields["to"])
    is_urgent: bool = False


class Login(BaseModel):
    password: str
    token: SecretStr = Field(SecretStr(""), exclude=True)

    @field_validator("password")
    @classmethod
    def hashed(cls, password):
        return f"hash of {password}"

    @computed_field
    def length(self) -> int:
        return len(self.password)


class Loose(BaseModel):
    """pydantic does not validate defaults."""

    price: Decimal = 0
    level: Level = "low"
    home: HttpUrl = "https://example.org"
    closed: datetime = ""
    tags: set[str] = []
    limit: float = math.inf
    name: str = Field(None, min_length=1)


class Page[T](BaseModel):
    items: list[T]


class Blob(BaseModel):
    data: bytes = b""
    by_id: dict[int, UUID] = {}
    details: dict[str, Any] = {}
    when: datetime | None = None


@dataclass
class Batch:
    mails: list[Mail]
    last: Mail | None = None


ANN = Mail(to="ann@example.org")


def stored(annotation, value):
    return msgspec.msgpack.decode(value_codec("dict()", annotation).encode("key", value))


def read(annotation, plain):
    return value_codec("dict()", annotation).decode("key", msgspec.msgpack.encode(plain))


def overwritten(annotation, plain, value):
    codec = value_codec("dict()", annotation)
    return msgspec.msgpack.decode(codec.merge("key", msgspec.msgpack.encode(plain), codec.encode("key", value)))


VALUES = [
    (Mail, Mail(to="ann@example.org", numberOfCopies=2)),
    (Mail | None, None),
    (Annotated[Cat | Dog, Field(discriminator="kind")], Cat()),
    (Batch, Batch([ANN], ANN)),
    (dict[int, tuple[Mail, ...]], {1: (ANN,)}),
    (Login, Login(password="a", token="b")),
    (Loose, Loose()),
    (Loose, Loose(price=0, level="low", home="https://example.org", tags=["a"])),
    (Page[Mail], Page[Mail](items=[ANN])),
    (Page[Mail], Page(items=[ANN])),
    (Blob, Blob(data=b"\xff", by_id={1: uuid4()}, details={"a": [None, 1.5]}, when="2027-01-01T00:00:00+02:00")),
    *((tuple[Draft | None, annotation], (None, value)) for annotation, value in CASES),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=range(len(VALUES)))
def test_a_value_is_read_back_equal_from_plain_data(annotation, value):
    codec, untyped = value_codec("dict()", annotation), value_codec("dict()", None)
    data = codec.encode("key", value)

    assert codec.decode("key", data) == value
    assert untyped.encode("key", untyped.decode("key", data)) == data
    assert codec.merge("key", data, data) == data
    if codec.declared_fields is not None:
        dicts = kit.Dicts()
        dicts.write("d", {"key": data}, {}, {})
        assert dicts.write_declared("d", {"key": data}, [1], {}, codec.declared_fields)[0] > 0


def test_a_model_is_stored_by_the_names_of_its_fields_and_keeps_the_unset_ones():
    assert stored(Mail, ANN) == {"copies": 1, "to": "ann@example.org", "__unset__": ["copies"]}
    assert read(Mail, stored(Mail, ANN)).model_fields_set == {"to"}
    assert stored(Login, Login(password="a", token="b")) == {"password": "hash of a", "token": "b"}


WRONG = [
    (Mail, {"to": "ann@example.org"}, "the dict .* would be read back as Mail"),
    (Mail, NewMail(to="ann@example.org"), "NewMail, which would be restored as a different type"),
    (Mail, ANN.model_copy(update={"copies": "2"}), "Expected `int`, got `str`"),
    (Mail, ANN.model_copy(update={"copies": 0}), "copies` is invalid: .*greater than or equal to 1"),
    (Mail, ANN.model_copy(update={"other": 0}), "Mail.other, which is not a field"),
    (Mail, Mail.model_construct(), "Mail.to has no value"),
    (Loose, Loose().model_copy(update={"price": 1}), "the int 1 would be read back as Decimal"),
    (Loose, Draft(name="a"), "the Draft .* would be read back as Loose"),
    (Blob, Blob(details={"a": Decimal(1)}), "would be read back as str"),
    (Blob, Blob(details={"a": ANN}), "would be read back as dict"),
    (Event, Event(at=datetime.now(UTC)), "would be read back as str"),
    (None, ANN, "pass Mail as the type of the handle"),
]


@pytest.mark.parametrize(("annotation", "value", "reason"), WRONG, ids=range(len(WRONG)))
def test_a_value_that_would_change_or_is_invalid_is_rejected(annotation, value, reason):
    with pytest.raises(InvalidArgument, match=f"^key: .*{reason}"):
        stored(annotation, value)


@pytest.mark.parametrize("plain", [{}, {"to": 7}, {"to": "a", "__unset__": 7}, [], None, b"\xc1"], ids=repr)
def test_a_stored_value_of_another_type_raises_wrong_type(plain):
    with pytest.raises(kit.WrongType, match="key: the stored value is not a valid Mail"):
        read(Mail, plain)
    assert read(Mail, overwritten(Mail, plain, ANN)) == ANN


def test_a_value_stays_readable_after_a_constraint_is_tightened():
    assert read(Mail, {"to": "ann@example.org", "copies": 0}).copies == 0


class Tree(BaseModel):
    children: list[Tree]


class Private(BaseModel):
    _cache: int = 0


@pytest.mark.parametrize(
    ("annotation", "reason"),
    [
        (Tree, "Tree is recursive"),
        (list[Private], "Private._cache is a private attribute"),
        (Page, "give it concrete type arguments"),
        (create_model("Host", address=IPv4Address), "IPv4Address"),
        (create_model("Later", other="Undefined"), "Undefined"),
    ],
    ids=range(5),
)
def test_an_unsupported_model_is_rejected_with_the_reason(annotation, reason):
    with pytest.raises(InvalidArgument, match=f"(?s)is not supported as a value type: .*{reason}"):
        value_codec("dict()", annotation)


def test_a_model_can_gain_fields_with_any_default():
    mail = read(NewMail, stored(Mail, ANN))
    assert (type(mail.id), mail.reply_to, mail.is_urgent, mail.model_fields_set) == (UUID, ANN.to, False, {"to"})
    assert read(list[NewMail], overwritten(list[NewMail], stored(list[Mail], [ANN]), [mail])) == [mail]


def test_an_older_model_ignores_and_keeps_the_newer_fields_and_whether_they_are_set():
    new = NewMail(to="ann@example.org", is_urgent=True)
    plain = stored(NewMail, new)
    assert read(Mail, plain) == ANN

    mail = read(NewMail, overwritten(Mail, plain, Mail(to="ann@example.org", numberOfCopies=2)))
    assert mail == new.model_copy(update={"copies": 2})
    assert mail.model_fields_set == {"to", "copies", "is_urgent"}


def test_unknown_fields_stay_with_their_model_in_a_list_and_in_a_union():
    new, bob = NewMail(to="ann@example.org"), Mail(to="bob@example.org")
    plain = stored(list[NewMail], [new])
    assert read(list[NewMail], overwritten(list[Mail], plain, [bob, ANN]))[1] == new
    with pytest.raises(Refused, match="could lose the field 'id', which Mail does not declare"):
        overwritten(list[Mail], plain, [bob])

    for union, old, other in (
        (Cat | Dog, Cat(), Dog(kind=Kind.DOG)),
        (Draft | Saved, Saved(name="a"), Draft(name="a")),
    ):
        plain = stored(union, old) | {"x": 1}
        assert overwritten(union, plain, old) == plain
        assert overwritten(union, plain, other) == stored(union, other)


def test_the_value_of_a_timer_does_not_depend_on_the_order_of_a_set():
    tags = list("abcdefgh")
    assert msgspec.msgpack.decode(timer_value("value", Loose(tags=tags)))["tags"] == tags
    assert timer_value("value", Batch([ANN])) == value_codec("queue()", Batch).encode("key", Batch([ANN]))


async def test_dicts_queues_channels_and_timers_take_models(raft_cluster):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    login = Login(password="a", token="b")
    async with kit.connect(cluster.addrs[1]) as shared:
        logins = shared.dict("logins", Login)
        await logins.set("ann", login)
        assert await logins.get("ann") == login

        channel = shared.channel("logins", Login)
        messages = await channel.subscribe()
        await channel.publish(login)
        assert await anext(messages) == login

        queue = shared.queue("jobs", Login | Mail)
        await queue.put(ANN)
        await shared.timers.at("once", datetime.now(UTC), queue="jobs", value=login)
        for expected in (ANN, login):
            async with await queue.take(timeout=TIMEOUT) as job:
                assert job.value == expected
