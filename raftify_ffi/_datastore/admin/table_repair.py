"""`TableRepair`: works out what one of the library's commands does to a table, without writing to it."""

import time
from typing import Final, cast

from ..._classes.admin_calls import no_table
from ..._errors import Refused
from ..._tables.byte_table import size_change
from ..commands.draft import Draft
from ..indexes.index_entries import IndexEntries
from ..indexes.unique import listed_fields, taken_value, unchecked_value
from ..rows.row_type import RowType
from ..state.binding import Binding
from .repairs import (
    INVALID_ROW,
    NO_ROW,
    ROW_EXISTS,
    Claim,
    DeleteRow,
    MergeFields,
    Preview,
    RowChange,
    SetRow,
    UpsertRows,
)
from .row_check import Checked, row_check
from .schema_check import InvalidValue, KeyCheck

#: An upsert leaves its remaining rows to the caller after this long, so that other commands hardly wait for it.
_MAX_UPSERT_SECONDS: Final = 0.02


class TableRepair:
    """It reads the table as the earlier commands of the batch have left it."""

    def __init__(self, class_name: str, name: str, binding: Binding, draft: Draft) -> None:
        tables = {field.name: field for field in binding.schema.fields if field.is_table}
        if name not in tables:
            raise no_table(class_name, name, list(tables))
        key_type, row_type = tables[name].type[0].items

        self._where = f"{class_name}.{name}"
        table = binding.table(name)
        self._rows, self._declared = draft.use(table, name), cast("RowType | None", table.declared)
        self._key_check = KeyCheck(self._where, key_type)
        self._row_check = row_check(f"{self._where}[…]", row_type, self._declared)

        self._indexes: dict[str, IndexEntries] = {}
        if self._rows.observer is not None:
            self._rows.observer.flush()
            self._indexes = {listed_fields(index): index for index in self._rows.observer.by_fields.values()}

        #: The rows that change. None deletes one.
        self.written: dict[bytes, bytes | None] = {}
        self.preview = Preview()
        #: The new unique values of these rows, each with the fields of its index.
        self._claimed: set[tuple[str, bytes]] = set()

    def change(self, repair: SetRow | MergeFields | DeleteRow) -> RowChange:
        before = self._rows.get(repair.key)
        try:
            after = self._row_after(repair, before)
        except InvalidValue as error:
            raise invalid_row(error) from None

        growth, claims = self._effects(repair.key, before, after)
        self._claim(claims)
        self._add(repair.key, before, after, growth)
        return RowChange(before, after)

    def _row_after(self, repair: SetRow | MergeFields | DeleteRow, before: bytes | None) -> bytes | None:
        if isinstance(repair, SetRow):
            return without_violation(self._checked(repair.key, repair.row, before))

        self._key_check.check(repair.key)
        if isinstance(repair, DeleteRow):
            return None
        if before is None:
            raise Refused(f"{self._where} has no row with this key; set the whole row to add it", code=NO_ROW)
        return without_violation(self._row_check.merged(before, repair.fields))

    def upsert(self, repair: UpsertRows) -> None:
        """The caller sends the remaining rows again, and then learns why the first of them is rejected, if it still is."""
        preview, ends_at = self.preview, time.monotonic() + _MAX_UPSERT_SECONDS
        for key, row in repair.rows:
            try:
                self._upsert_row(repair, key, row)
            except Refused:
                if not preview.count:
                    raise
                return

            preview.count += 1
            if time.monotonic() > ends_at:
                return

    def _upsert_row(self, repair: UpsertRows, key: bytes, row: bytes) -> None:
        preview, before = self.preview, self._rows.get(key)
        try:
            checked = self._checked(key, row, before, merges=repair.merges)
            after = checked.data if repair.restores else without_violation(checked)
        except InvalidValue as error:
            raise invalid_row(error) from None
        growth, claims = self._effects(key, before, after)

        if repair.dry_run:
            preview.claims += claims
            preview.growth += growth
            preview.adds_rows |= before is None
            if after != row and not repair.merges:
                preview.completed[preview.count] = after
            if checked.violation is not None:
                preview.violations[preview.count] = checked.violation
            return

        if key in self.written or not (repair.replaces or before is None or before == after):
            raise Refused(
                f"{self._where} has gained another row with this key; delete it, or replace it", code=ROW_EXISTS
            )
        self._claim(claims, may_share=key in repair.sharing)
        self._add(key, before, after, growth)

    def _checked(self, key: bytes, row: bytes, before: bytes | None, *, merges: bool = False) -> Checked:
        self._key_check.check(key)
        if merges and before is not None:
            return self._row_check.overlaid(before, row)

        checked = self._row_check.checked(row, before)
        if before is None and self._declared is not None and (problem := self._declared.problem_of_key(key)):
            return Checked(checked.data, problem)
        return checked

    # ---- indexes -----------------------------------------------------------------------------------------------------

    def _effects(self, key: bytes, before: bytes | None, after: bytes | None) -> tuple[float, list[Claim]]:
        """Returns the growth of the table and its indexes, and the unique values of the new row."""
        growth, claims = size_change(key, before, after), []
        for fields, index in self._indexes.items():
            (old, _), (new, is_unique) = index.value_of(before), index.value_of(after)
            is_new = new != old
            if is_new:
                growth += index.entry_size(key, new) - index.entry_size(key, old)
            if new is None or not is_unique:
                continue

            holder = index.key_with(new) if is_new else None
            if is_new and holder is None and index.failures:
                raise unchecked_value(self._where, index)
            claims.append(Claim(self.preview.count, fields, new, is_new, holder))
        return growth, claims

    def _claim(self, claims: list[Claim], *, may_share: bool = False) -> None:
        for _, fields, value, is_new, holder in claims:
            is_taken = holder is not None or (fields, value) in self._claimed
            if is_new and is_taken and not may_share:
                raise taken_value(self._where, self._indexes[fields])
            self._claimed.add((fields, value))

    def _add(self, key: bytes, before: bytes | None, after: bytes | None, growth: float) -> None:
        if after != before:
            self.written[key] = after
            self.preview.growth += growth


def without_violation(checked: Checked) -> bytes:
    if checked.violation is not None:
        raise InvalidValue(checked.violation)
    return checked.data


def invalid_row(error: InvalidValue) -> Refused:
    return Refused(f"{str(error).removesuffix('.')}; correct it, and try again", code=INVALID_ROW)
