"""The library format: the version of the library's own parts, such as `Timed` and the kit.

Users' classes embed these parts, so the parts cannot use the class version. They use the cluster-wide
library format instead, which rises once every member requests the next one.
One class serves all formats, with the markers of `_classes/definition/format_markers.py`.

Every class requests `NEWEST_FORMAT`. It still runs the older formats, until all members have been upgraded, and when
it replays their entries.

The hash of a class version always describes format 1, so members on different releases agree on it.
"""

from typing import Final

#: The newest format that changed `SqliteStore`, and the one that it requests.
SQL_FORMAT: Final = 3
#: The newest format that this release supports, and the one that every class requests.
NEWEST_FORMAT: Final = 10
#: The format of a thread that may be working for a command, but cannot know that command's format. Old entries replay by
#: it, so never change it.
APPLICATION_THREAD_FORMAT: Final = 8
#: The format of a field that no library format has.
NO_FORMAT: Final = 1 << 32
#: Precedes a call that a node makes on its own behalf. Nodes reject it from clients. MessagePack never uses C1.
INTERNAL_PREFIX: Final = b"\xc1raftify"
#: Precedes a call that reads or changes stored rows directly (`admin/`). The engine requires the admin role for it. An
#: earlier release checks no role, but rejects such a command from any client, because it starts with `INTERNAL_PREFIX`.
ADMIN_PREFIX: Final = INTERNAL_PREFIX + b"admin"

# Each constant below is the first format with one behaviour. Old entries replay by them, so never change a released one.

# ---- replicated classes ----------------------------------------------------------------------------------------------

#: Commands get and return values unchanged.
EXACT_VALUE_FORMAT: Final = 2
#: A refusal carries its subclass of `Refused` and its attributes to the caller.
REFUSED_SUBCLASS_FORMAT: Final = 2
#: A call may start with `INTERNAL_PREFIX`.
INTERNAL_CALL_FORMAT: Final = 2
#: A call may ask for the headroom above a quota (`call_format.split_headroom`).
HEADROOM_FORMAT: Final = 3
#: A class version is activated only if it passes the strict checks.
STRICT_UPGRADE_FORMAT: Final = 2
#: Those checks accept time zones and pydantic dataclasses.
EXTRA_TYPES_UPGRADE_FORMAT: Final = 3
#: A part in a dict of parts is kept while it has data, even if its `__len__` is 0.
EMPTY_PART_FORMAT: Final = 2
#: A snapshot may split the value of one dict key across rows.
SPLIT_VALUE_FORMAT: Final = 2
#: A call that creates a part in a dict of parts uses the defaults in its class body.
CLASS_DEFAULT_FORMAT: Final = 5
#: A `before=` version gets the old fields whose types are equal or wider, and a failed `upgrade` changes nothing.
CARRY_OVER_FORMAT: Final = 6
#: A table accepts a row in which a command has set a field that is not active yet, and discards that value.
INACTIVE_ROW_FIELD_FORMAT: Final = 7
#: An activation checks only the fields that it has used or converted.
TOUCHED_FIELDS_FORMAT: Final = 7
#: An activation keeps the rows of a table whose new type has the same encoding.
KEPT_ROWS_FORMAT: Final = 7
#: A table that an activation's method assigns is converted after the method, unless that uses it.
ASSIGNED_TABLE_FORMAT: Final = 7
#: A command accepts a dataclass that has both slots and a `__dict__`.
MIXED_SLOTS_FORMAT: Final = 8
#: Every leader makes sure that it can decode a call, so a node that cannot do so stops instead of rejecting it.
PRICED_MODELS_FORMAT: Final = 9
#: The rows of a table keep named time zones.
ZONED_ROW_FORMAT: Final = 9
#: They also keep the `fold` of any other time, the name of a fixed offset, and an offset with seconds.
EXACT_TIME_FORMAT: Final = 10
#: A call may have times as rows do, and ask for them in its result (`_classes/definition/zoned_calls.py`).
ZONED_CALL_FORMAT: Final = 10
#: A conversion to the declared type rejects a member of another enum, a named tuple with other fields, and a value that
#: `Json` would change. It treats a `frozendict` as a dict.
STRICT_CONVERSION_FORMAT: Final = 10
#: A model in the state may hold a default outside its field's type, or lack its type arguments (`_values/codec/exact_models.py`).
EXACT_MODEL_FORMAT: Final = 9
#: A model's pattern for which `re` may need exponential time is matched in linear time, or else not checked
#: (`_values/old_data/patterns.py`).
LINEAR_PATTERN_FORMAT: Final = 9
#: A command may scan a table with a shorter tuple as a bound.
SHORT_BOUND_FORMAT: Final = 9
#: A `frozendict` is a container like any other, and a model in an argument may hold a default outside its field's type.
OBJECT_TYPES_FORMAT: Final = 10
#: A class may be a datastore. The head of its state names at least this format.
DATASTORE_FORMAT: Final = 9
#: In `upgrade`, the bounds of an index exclude what they cannot be compared with, and its prefix may be text.
COMPARED_BOUND_FORMAT: Final = 10
#: A datastore's `before=` class may lack a recorded value, such as None, as long as no row holds it.
NARROWED_MIGRATION_FORMAT: Final = 10
#: pydantic checks the patterns of a call before it is logged, instead of every node when it applies the call.
CHECKED_CONSTRAINT_FORMAT: Final = 10

# ---- alarms ----------------------------------------------------------------------------------------------------------

#: An alarm also takes a `timedelta`, or a string such as "1h30m".
ALARM_DURATION_FORMAT: Final = 2
#: Such a string is invalid if a number in it has no clear unit, as in "1h 30".
STRICT_DURATION_FORMAT: Final = 3
#: An alarm rejects nan instead of firing immediately.
NAN_ALARM_FORMAT: Final = 9
#: A new leader reports the time immediately.
EARLY_TIME_REPORT_FORMAT: Final = 2
#: The error for a date in place of an alarm's duration says what to pass.
ALARM_DATE_FORMAT: Final = 10
#: A datastore records the attempts and the failures of its alarm handlers.
ALARM_ATTEMPT_FORMAT: Final = 10

# ---- the kit ---------------------------------------------------------------------------------------------------------

#: New names and keys have a maximum length.
LENGTH_LIMIT_FORMAT: Final = 2
#: Every change of a dict has its own version.
CHANGE_VERSION_FORMAT: Final = 2
#: The TTL of a dict key is stored with its value instead of as an alarm.
INLINE_TTL_FORMAT: Final = 2
#: The change feed of dicts has checkpoints, which let a reader watch only a prefix.
CHECKPOINT_FORMAT: Final = 2
#: A dict write that raises after its first keys leaves their changes intact in the change feed.
PARTIAL_WRITE_FORMAT: Final = 4
#: The limit of the change history also counts long names, and the wide characters of keys.
HISTORY_TEXT_FORMAT: Final = 4
#: A dict can replace a record that has no unknown fields in one command.
DECLARED_WRITE_FORMAT: Final = 10
#: Commands can clear the change history of dicts, and the buffer of channels.
HISTORY_ERASURE_FORMAT: Final = 10
#: A rate limiter carries used permits over to a changed rate or burst.
RATE_CHANGE_FORMAT: Final = 2
#: Idle rate limiters are pruned a page at a time instead of all in one command.
GRADUAL_PRUNING_FORMAT: Final = 3
#: Snapshots store the encoded entries of an `OrderedTable`, which need no sorting.
ORDERED_TABLE_FORMAT: Final = 3
#: Commands see the parts' public fields as they were before tables replaced them (`_context/restored_fields.py`).
RESTORED_FIELDS_FORMAT: Final = 4
#: A command that deletes many keys or returns many stored values stops at a size limit.
BOUNDED_STEP_FORMAT: Final = 4
#: The leader can evict idle rate limiters, the buffer of channels, and the fired timers of deleted queues.
BOOKKEEPING_EVICTION_FORMAT: Final = 4
#: Jobs are stored in the job table instead of in linked lists.
JOB_TABLE_FORMAT: Final = 2
#: A job may have a TTL.
JOB_TTL_FORMAT: Final = 2
#: A worker can wait for several queues, and an alarm ends that wait.
QUEUE_GROUP_FORMAT: Final = 2
#: The number of a queue's workers includes the busy ones.
BUSY_WORKER_COUNT_FORMAT: Final = 2
#: Dead letters are sorted by number instead of by their last failure.
SORTED_DEAD_LETTERS_FORMAT: Final = 2
#: A timer creates its queue when it is set instead of when it first fires.
TIMER_QUEUE_FORMAT: Final = 2
#: A cancelled timer stops waking the leader.
TIMER_CLEANUP_FORMAT: Final = 2
#: A timer that replaces another keeps a firing that is due, and waits for an unfinished job if it must not overlap.
TIMER_REPLACEMENT_FORMAT: Final = 2
#: At a quota, a timer skips its firings while its last job is stored.
TIMER_THROTTLE_FORMAT: Final = 3
#: A periodic timer has a minimum interval.
MIN_TIMER_INTERVAL_FORMAT: Final = 2
#: The firings of a cron timer may be more than 3,000 days apart.
LONG_CRON_SEARCH_FORMAT: Final = 2
#: A datastore's cluster serves the kit, and its commands put jobs.
HOSTED_KIT_FORMAT: Final = 10

# ---- SQL -------------------------------------------------------------------------------------------------------------

#: The log contains only writes that have succeeded on the leader.
PREPARED_SQL_FORMAT: Final = 2


def prefix_for(formats: range | None, format: int) -> bytes:
    """Returns the prefix that a node's own call of a command needs in that library format."""
    return INTERNAL_PREFIX if formats is not None and format >= formats.stop else b""
