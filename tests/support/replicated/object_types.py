"""Values of the types that msgspec cannot restore itself, as applications' models have them."""

import enum
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path, PureWindowsPath
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import msgspec
from pydantic import (
    AfterValidator,
    AnyUrl,
    BaseModel,
    EmailStr,
    Field,
    HttpUrl,
    PostgresDsn,
    RootModel,
    SecretBytes,
    SecretStr,
)
from pydantic_core import core_schema

MEETING = datetime(2027, 7, 1, 9, tzinfo=ZoneInfo("Europe/Berlin"))
HOME = HttpUrl("https://example.org/a b?c=ü")
PASSWORD = "correct horse"


class Kind(enum.StrEnum):
    CAT = "cat"
    DOG = "dog"


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Mode(enum.Flag):
    FAST = 1
    SAFE = 2


class LowerEmail(EmailStr):
    @classmethod
    def _validate(cls, value: str, /) -> str:
        return super()._validate(value).lower()


class Moment(datetime):
    """It only names a validator."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source, handler):
        return core_schema.no_info_after_validator_function(lambda value: value, handler(datetime))


class Cat(BaseModel):
    lives: int = 9
    kind: Literal[Kind.CAT] = Kind.CAT
    born: datetime | None = None


class Dog(BaseModel):
    kind: Literal[Kind.DOG]
    page: HttpUrl | None = None


class Draft(BaseModel):
    name: str


class Saved(Draft):
    id: int = 0
    when: datetime | None = None


class Owner(BaseModel):
    pet: Annotated[Cat | Dog, Field(discriminator="kind")]
    notes: list[Saved | Draft | None] = []
    first: Draft = Draft(name="first")
    last: Saved | Draft = Saved(name="last")


class Account(BaseModel):
    email: LowerEmail = "ann@example.org"
    password: SecretStr = SecretStr("")
    key: SecretBytes | None = None
    home: HttpUrl = HOME
    database: PostgresDsn | None = None
    folder: Path = Path("/srv")
    access: Access = Access.READ
    seen: Moment | None = None


class Event(BaseModel, extra="allow"):
    name: str = ""
    when: datetime | None = None


class Scores(BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Decimal]


class Alert(BaseModel, use_enum_values=True):
    level: Level = Level.LOW
    kinds: list[Kind] = []
    limit: Literal[Level.HIGH] = Level.HIGH

    def model_post_init(self, context: Any) -> None:
        self.kinds.sort()


class Labels(RootModel[dict[str, HttpUrl]]):
    pass


type Link = Annotated[HttpUrl, AfterValidator(str)]


class Site(BaseModel):
    home: Annotated[HttpUrl, AfterValidator(str)]
    links: list[Link | None] = []
    folder: Annotated[Path, AfterValidator(str)] | None = None
    seen: datetime | None = None


@dataclass
class Upload:
    path: Path
    when: datetime
    links: frozenset[AnyUrl] = frozenset()

    def __post_init__(self) -> None:
        assert isinstance(self.path, Path)


class Grant(NamedTuple):
    access: Access
    token: SecretStr | None = None


class Mount(TypedDict, total=False):
    source: Path
    when: datetime


class Job(msgspec.Struct, array_like=True):
    mode: Mode
    kind: Literal[Kind.CAT, "other", None]
    weight: float


ACCOUNT = Account(
    email="Ann@Example.org",
    password=PASSWORD,
    key=b"\xff\x00",
    database="postgres://ann:pw@a:1,b:2/db",
    folder="docs/ü",
    access=Access.READ | Access.WRITE,
    seen=MEETING,
)

#: Pairs of an annotation and a value.
CASES = [
    (Account, ACCOUNT),
    (Account, Account()),
    (Account, Account(password="**********")),
    (HttpUrl, HOME),
    (HttpUrl | int | None, HOME),
    (SecretStr, SecretStr(PASSWORD)),
    (list[SecretBytes], [SecretBytes(b"abc")]),
    (dict[Path, set[Path]], {Path("b"): {Path("c"), Path("d"), Path("e")}, Path("a"): set()}),
    (PureWindowsPath, PureWindowsPath("C:/Users")),
    (tuple[Access, Access, Mode], (Access(0), Access(7), Mode.FAST | Mode.SAFE)),
    (Literal[Kind.CAT, Level.LOW] | None, Level.LOW),
    (list[Literal[Kind.CAT] | Literal["dog", 1]], [Kind.CAT, "dog", 1]),
    (list[Kind | Level | Literal["none"] | int], [Kind.DOG, Level.HIGH, "none", 1]),
    (Cat | Dog, Cat(born=MEETING)),
    (Cat | Dog | None, Dog(kind=Kind.DOG, page=HOME)),
    (Saved | Draft, Draft(name="a")),
    (Saved | Draft | str, Saved(name="a", when=MEETING)),
    (Owner, Owner(pet=Cat(), notes=[Draft(name="a"), None, Saved(name="b")])),
    (Owner, Owner(pet=Dog(kind=Kind.DOG), last=Draft(name="a"), notes=[Saved(name="b", when=MEETING)])),
    (Event, Event()),
    (Event, Event(name="a", zone=[1, {"b": None}], area=1.5)),
    (list[Event], [Event(when=MEETING, area="x")]),
    (Scores, Scores(ann="1.50")),
    (Alert, Alert()),
    (Alert, Alert(level=Level.LOW, limit=Level.HIGH, kinds=[Kind.DOG, Kind.CAT])),
    (Labels, Labels({"home": HOME})),
    (Site, Site(home="https://example.org", links=[HOME, None], folder="a//b")),
    (Site, Site(home=HOME, seen=MEETING)),
    (Link, str(HOME)),
    (Upload, Upload(Path("a"), MEETING, frozenset({AnyUrl("s3://a/b"), AnyUrl("s3://a/c")}))),
    (Grant, Grant(Access.WRITE, SecretStr(PASSWORD))),
    (Mount, {"source": Path("a"), "when": MEETING}),
    (Job, Job(Mode.SAFE, Kind.CAT, 1.0)),
    (frozendict[str, int], frozendict(b=1, a=2)),
    (frozendict[int, tuple[datetime, frozenset[str]]], frozendict({1: (MEETING, frozenset("abcdef"))})),
    (list[frozendict[str, Cat]], [frozendict(a=Cat())]),
]
