"""The errors with which a node refuses a release (S29, changed code). `policy.py` decides when."""

from typing import Any

from ..._classes.definition.class_rules import ReplayedCode, replayed_code
from ..._classes.definition.datastore_hints import Benefit, with_hint
from ..._classes.definition.interface import Interface
from ..._classes.versions.differences import Change, listed
from ..._errors import WrongDirectory
from ..._model.config import DOWNTIME_PREFIX
from .comparison import Comparison
from .hashing.code_hashes import DEFAULT_PREFIX
from .policy import Action, Occasion, Pair, Verdict, listed_commands
from .record import Record
from .release import Start


def needs_only_downtime(record: Record, version: int | None, snapshot_index: int) -> bool:
    """Returns whether `check_directory` refuses edits that a deployment with downtime allows."""
    comparison = _comparison_with_last(record, version, snapshot_index)
    return comparison is not None and not comparison.of_schema and bool(comparison.problems())


def _comparison_with_last(record: Record, version: int | None, snapshot_index: int) -> Comparison | None:
    """Returns None if no difference from the last release would be refused."""
    if record.last is None:
        return None
    pair = record.policy.pair(record.last)
    if not pair.refuses_at(Occasion.START):
        return None

    active = record.active_version(version) or min(pair.mine.code.newest, pair.other.code.newest)
    return Comparison(pair, active, record.replayed_activations(active, snapshot_index))


def check_directory(
    record: Record, version: int | None, version_hash: str, snapshot_index: int, newest: Interface | None = None
) -> None:
    """Raises `WrongDirectory` unless every change since the last release is marked or accepted.

    `newest` is this release's class. The other arguments are what the engine has stored. `version` is None if no version
    has that hash.
    """
    comparison = _comparison_with_last(record, version, snapshot_index)
    if comparison is None:
        return
    pair = comparison.pair

    where = "the one that this node ran before"
    if problems := comparison.problems():
        downtime = (
            "To deploy it with downtime, start the previous release once more, and stop all nodes gracefully, because "
            "this log has commands that no snapshot covers. If none of those was edited, you can use "
            f'"{DOWNTIME_PREFIX}{pair.hash}" instead. If other members already serve with this release, replace this node'
        )
        sentences = [] if comparison.of_schema else [_accept_advice(pair), downtime]
        if sentences and record.policy.accept_code and not pair.mine.stable_code:
            sentences.append(
                "If this hash differs at each start, a default comes from the environment; first start the previous "
                "release once more"
            )
        if not pair.other.source.id:
            # Older libraries leave the record as it is if they cannot inspect a release. Nothing shows what ran then.
            unrecorded = (
                "If you have only upgraded raftify_ffi, and the older one logged `cannot inspect the commands`, its "
                f"record is outdated: change no code, delete {record.file} and start again"
            )
            sentences.insert(0, unrecorded)

        refusal = _refusal(where, problems, ". ".join(sentences))
        if newest is not None and comparison.needs_no_migration:
            refusal = WrongDirectory(with_hint(str(refusal), Benefit.EDITS, newest))
        raise refusal

    if version_hash and version is None:
        advice = (
            "raise the class's `version=`, and see what to mark with `raftify_cli rehearse --store NEW --against OLD`"
        )
        raise _refusal(where, [Change("it lacks the active version, or defines it differently", advice)], "")


def conflict_with_member(pair: Pair, member: int, start: Start, version: int, active: int) -> WrongDirectory | None:
    """Returns why this release must not run beside a member's. The node's next entry has `version`."""
    where = f"the one on node {member}"
    if pair.needs_downtime and pair.action(Occasion.JOIN, pair.verdict_without_marker) is Action.REFUSE:
        # This node may have stored that release's commands already, and only that release may apply them.
        advice = "start that node's release here first; to deploy this one, stop all nodes gracefully after that"
        problem = Change("the two may only replace each other with downtime", advice)
        if pair.is_automatic_switch:
            return _refusal(where, [problem], _rolling_advice(pair, active))
        return _refusal(where, [problem], pair.edits_text())

    if start.is_empty:
        comparison = Comparison(pair, active, range(version + 1, active + 1), Occasion.JOIN)
        if problems := comparison.problems():
            return _refusal(where, problems, "" if comparison.of_schema else _accept_advice(pair))
    elif names := pair.obstacles_to_rejoining(version, active):
        problem = Change(f"the code of {listed_commands(names)} differs", "start that node's release here")
        return _refusal(where, [problem], _accept_advice(pair))
    return None


def _rolling_advice(pair: Pair, active: int) -> str:
    unmarked = Comparison(pair, active, occasion=Occasion.JOIN).of_code
    marking = f"To deploy it without downtime, declare version {active + 1}"
    if unmarked:
        marking += f", and mark the edits: {listed(unmarked)}"
    return f"{marking}. {_accept_advice(pair)}"


def contested_entries(until: int) -> WrongDirectory:
    return WrongDirectory(
        f"this node has stored commands up to index {until} that another release may have applied on other members, and "
        'changed_code is "refuse", so it has not applied them; start that release on all nodes, and stop them all '
        "gracefully before you deploy this one. If the other members already serve with this release, replace this node"
    )


def check_row_defaults(pair: Pair, interface: Interface, head: dict[str, Any]) -> None:
    """Raises `WrongDirectory` if a changed default would change the rows of a table.

    Only a snapshot whose header lacks `row_defaults` is affected.
    """
    if ReplayedCode.DEFAULTS not in replayed_code(interface.cls):
        return
    declared = Verdict.UNMARKED if pair.is_automatic_switch else pair.verdict_without_marker
    if not head["index"] or pair.action(Occasion.ROW_DEFAULT, declared) is Action.ALLOW:
        return

    before = pair.other.code.bodies(interface.version)
    now = pair.mine.code.bodies(interface.version)
    for table, field in interface.fields.items():
        if field.table is None or table in head.get("row_defaults", {}):
            continue
        for one in field.own.additions:
            name = f"{DEFAULT_PREFIX}{table}.{one.name}"
            if one.version <= interface.version and before.get(name, now[name]).value != now[name].value:
                raise WrongDirectory(
                    f"{name} has changed, and so would the rows that are older than this field; first run the "
                    "previous default on this release of raftify_ffi, and take a snapshot. To change those rows, set "
                    f'accept_code="{pair.hash}"'
                )


def refused_replay(pair: Pair, name: str, index: int) -> WrongDirectory:
    return WrongDirectory(
        f"the code of {listed_commands([name])} has changed since it applied the entry at index {index}, and "
        f'changed_code is "refuse"; start the release that applied it, and stop it gracefully. {_accept_advice(pair)}'
    )


def _accept_advice(pair: Pair) -> str:
    return f'{pair.edits_text()}. If the commands behave as before, set accept_code="{pair.hash}" instead'


def _refusal(other: str, problems: list[Change], advice: str) -> WrongDirectory:
    text = (
        f'this release differs from {other}, and changed_code is "refuse", so nothing was applied: {listed(problems)}'
    )
    return WrongDirectory(f"{text}. {advice}" if advice else text)
