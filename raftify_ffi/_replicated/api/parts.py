"""What the library's own parts are built from: tables, alarms, costs and format markers."""

from ..codec.table_types import TableBacked
from ..definition.accounts import containers_in
from ..definition.costs import collect_result, costs, heartbeat, reserve_result
from ..definition.format_markers import Added, Derived, Removed, added_in, internal_in
from ..definition.replicated import declared_fields_only
from ..definition.state_id import StateId, split_result, wrap_query
from ..restored import is_lost, lost_in
from ..table.byte_table import ByteTable, bound_between, entry_size
from ..table.field import PIECE_ENTRIES, Step, pieces
from ..table.keys import decode_float, decode_text, encode_float, encode_item, encode_text, split_item
from ..table.ordered import POSITION_BYTES, GroupedTable, OrderedTable, StoredGroups, group_overhead, in_order
from ..table.table_dict import DictField, read_only_dict
from ..table.typed import Table
from ..timed import MAX_ALARMS_PER_COMMAND, Alarms, Timed, timed_at

__all__ = [
    "MAX_ALARMS_PER_COMMAND",
    "PIECE_ENTRIES",
    "POSITION_BYTES",
    "Added",
    "Alarms",
    "ByteTable",
    "Derived",
    "DictField",
    "GroupedTable",
    "OrderedTable",
    "Removed",
    "StateId",
    "Step",
    "StoredGroups",
    "Table",
    "TableBacked",
    "Timed",
    "added_in",
    "bound_between",
    "collect_result",
    "containers_in",
    "costs",
    "declared_fields_only",
    "decode_float",
    "decode_text",
    "encode_float",
    "encode_item",
    "encode_text",
    "entry_size",
    "group_overhead",
    "heartbeat",
    "in_order",
    "internal_in",
    "is_lost",
    "lost_in",
    "pieces",
    "read_only_dict",
    "reserve_result",
    "split_item",
    "split_result",
    "timed_at",
    "wrap_query",
]
