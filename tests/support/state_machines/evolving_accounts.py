"""Two releases of a datastore. The second adds fields whose types the library's previous release lacks."""

import enum
from pathlib import Path
from typing import Any, Literal

from pydantic import BaseModel, HttpUrl, SecretStr

from raftify_ffi import Datastore, Table, command, query


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Card(BaseModel):
    kind: Literal["card"] = "card"
    number: SecretStr


class Cash(BaseModel):
    kind: Literal["cash"] = "cash"


class Person(BaseModel):
    age: int = 0


class Company(BaseModel):
    home: HttpUrl


class OldAccount(BaseModel):
    name: str


class NewAccount(OldAccount, extra="allow"):
    password: SecretStr = SecretStr("")
    folder: Path | None = None
    access: Access = Access.READ
    payment: Card | Cash = Cash()
    owner: Person | Company = Person()


def release(account: Any) -> Any:
    class Accounts(Datastore):
        accounts: Table[int, account]

        @command
        def put(self, key: int, value: account) -> None:
            self.accounts[key] = value

        @command
        def rename(self, key: int, name: str) -> None:
            self.accounts[key].name = name

        @query
        def get(self, key: int) -> account:
            return self.accounts[key]

    return Accounts
