"""`Contents`: the state of a datastore, as a schema and bytes. Nothing here uses the application's class."""

from collections.abc import Iterable

from ..._capacity.ledger import Account, Measured
from ..._classes.timed import Alarms
from ..._context.moment import RESERVED_ATTRIBUTE, Moment
from ..._tables.byte_table import ByteTable
from .alarm_attempts import AlarmAttempts
from .log_entries import (
    AlarmStep,
    CancelAlarm,
    EndAttempt,
    Entry,
    PassTime,
    RetryAlarm,
    SetAlarm,
    SetEarlyAlarm,
    StartAttempts,
    TableChange,
)
from .schema import decode_schema


class Contents(Measured):
    """A new one has empty tables, and no values for its other fields."""

    def __init__(self, encoded_schema: bytes, moment: Moment) -> None:
        self.encoded_schema = encoded_schema
        self.schema = decode_schema(encoded_schema)
        self.tables = {field.name: ByteTable() for field in self.schema.fields if field.is_table}
        self.fields: dict[str, bytes] = {}
        self._fields_account = Account()
        self.alarms = new_alarms(moment)
        self.attempts = AlarmAttempts()

    def accounts(self) -> Iterable[Account]:
        observers = [table.observer for table in self.tables.values() if table.observer is not None]
        indexes = [account for observer in observers for account in observer.accounts()]
        alarms = self.alarms._account, self.alarms._due, self.attempts.account
        return (*self.tables.values(), *indexes, self._fields_account, *alarms)

    def set_field(self, name: str, data: bytes) -> None:
        self._fields_account.charge("", len(data) - len(self.fields.get(name, b"")))
        self.fields[name] = data

    def _extend(self, encoded_schema: bytes) -> None:
        """An added table starts empty, and any other added field with its default."""
        self.encoded_schema, self.schema = encoded_schema, decode_schema(encoded_schema)
        for field in self.schema.fields:
            if field.is_table:
                self.tables.setdefault(field.name, ByteTable())
            elif field.name not in self.fields:
                if field.default is None:
                    raise ValueError(f"the added field {field.name} has no default")
                self.set_field(field.name, field.default)
        self.tables = dict(sorted(self.tables.items()))  # as after a restore

    def apply(self, entry: Entry) -> None:
        """An exception leaves the entry partly applied, so the node must stop."""
        if entry.schema is not None:
            self._extend(entry.schema)

        for change in entry.tables:
            apply_change(self.tables[change.table], change)

        for name, data in entry.fields.items():
            self.set_field(name, data)

        for step in entry.alarms:
            self._apply_alarm_step(step)

    def _apply_alarm_step(self, step: AlarmStep) -> None:
        alarms, attempts = self.alarms, self.attempts
        match step:
            case SetAlarm():
                alarms._set(step.name, step.seconds)
                attempts.forget_failure(step.name)
            case CancelAlarm():
                alarms.cancel(step.name)
                attempts.forget_failure(step.name)
            case SetEarlyAlarm():
                alarms._set_early(step.name, step.seconds)
                attempts.forget_failure(step.name)
            case PassTime():
                alarms.pass_time(step.term, step.at, step.seen)
            case StartAttempts():
                for name in step.names:
                    attempts.start(name, step.turn)
            case EndAttempt():
                attempts.end(step.name)
            case RetryAlarm():
                attempts.end(step.name)
                alarms._set(step.name, step.seconds)
                attempts.add_failure(step.name, step.failure)


def apply_change(table: ByteTable, change: TableChange) -> None:
    if change.is_cleared:
        table.clear()
    write_rows(table, change.rows)
    if table.observer is not None:
        table.observer.flush()


def write_rows(table: ByteTable, rows: dict[bytes, bytes | None]) -> None:
    """None deletes a row."""
    for key, row in rows.items():
        if row is None:
            table.pop(key)
        else:
            table.put(key, row)


def new_alarms(moment: Moment) -> Alarms:
    alarms = Alarms()
    vars(alarms)[RESERVED_ATTRIBUTE] = moment
    return alarms


def copied_alarms(source: Alarms, moment: Moment) -> Alarms:
    alarms = new_alarms(moment)
    alarms.passed, alarms.term, alarms.told, alarms.shortest = source.passed, source.term, source.told, source.shortest
    alarms.fresh, alarms.times = source.fresh.copy(), source.times.copy()
    for _ in alarms._finish_loading():
        pass
    return alarms
