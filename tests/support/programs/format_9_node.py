"""A datastore whose `upgrade` has other outcomes in library format 10. It also runs on 0.9.0.

format_9_node.py CLASS DIRECTORY ADDR
"""

import enum
import math
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Any
from uuid import UUID

from pydantic import BaseModel, Field, PositiveInt

from raftify_ffi import Config, Datastore, Index, Refused, Table, command, query, run
from raftify_ffi._node.classes import maintenance

NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


@dataclass
class Key:
    name: str
    expires: datetime | None
    price: float


class Role(enum.Enum):
    ADMIN = 1


class Plan(enum.Enum):
    FREE = 1


class Account(BaseModel):
    balance: int = Field(ge=0)


@dataclass
class Values:
    role: Role = Role.ADMIN
    anything: Any = None
    time: datetime | None = None
    account: Account | None = None


class Scratch(Datastore):
    total: int = 0

    @command
    def echo(self, amount: PositiveInt) -> int:
        return amount


SCRATCH = Scratch()


class OldVault(Datastore, name="Vault"):
    keys: Annotated[Table[int, Key], Index("name"), Index("expires"), Index("price")]

    @command
    def fill(self) -> None:
        self.keys = {1: Key("permanent", None, math.nan), 2: Key("expired", NOON.replace(year=2020), 1.0)}


class Vault(OldVault, name="Vault", version=2, before=OldVault):
    values: Table[str, Values]
    outcomes: Table[str, str]

    def upgrade(self, old: OldVault) -> None:
        self.values, self.outcomes = Table(), Table()
        steps = {
            "None in a range": lambda: list(old.keys.by("expires").scan_keys(stop=NOON)),
            "NaN in a range": lambda: old.keys.by("price").count(start=0),
            "naive bound": lambda: old.keys.by("expires").count(stop=datetime(2000, 1, 1)),
            "text prefix": lambda: old.keys.by("name").count(prefix="exp"),
            "member of another enum": lambda: self.values.update(enum=Values(role=Plan.FREE)),
            "UUID in Any": lambda: self.values.update(uuid=Values(anything=UUID(int=1))),
            "fold": lambda: self.values.update(folded=Values(time=datetime(2027, 1, 1, fold=1))),
            "broken constraint": lambda: self.values.update(debt=Values(account=Account.model_construct(balance=-1))),
            "invalid row": lambda: self.values.update(invalid=Values(time="never")),
            "failed command": self.store_and_fail,
            "query that writes": self.change,
            "object without a node": lambda: SCRATCH.echo(-5),
        }
        for name, step in steps.items():
            try:
                self.outcomes[name] = repr(step())
            except Exception as error:
                self.outcomes[name] = f"{type(error).__name__}: {error}"

    @command
    def store_and_fail(self) -> None:
        self.values["failed"] = Values()
        raise Refused("failed")

    @query
    def change(self) -> None:
        self.values["debt"].anything = "changed"

    @query
    def everything(self) -> dict[str, str]:
        return dict(self.outcomes) | {key: repr(row) for key, row in self.values.items()}


async def take_no_snapshots(*_: Any) -> None:
    """Imitates a crash before the snapshot that follows a migration."""


if __name__ == "__main__":
    maintenance._take_required_snapshots = take_no_snapshots
    name, directory, addr = sys.argv[1:]
    run(globals()[name](), config=Config(log_dir=directory), nodes={1: addr}, node_id=1)
