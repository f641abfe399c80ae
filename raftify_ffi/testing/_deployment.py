"""Compares two releases of a datastore for `rehearse`, to find out whether a restart is enough."""

from .._datastore.releases.advice import start_problems
from .._datastore.releases.merging import as_recorded, merge
from .._datastore.releases.retired import misspelled_entries
from .._machine.deployment import Deployment
from ._describe import Described


def compare_releases(new: Described, old: Described, active: int) -> Deployment | None:
    """Assumes that the old release's types are the recorded ones. None unless `active` is a datastore in the new one."""
    own = new.stored_types.get(active)
    newest = max(new.versions)
    if own is None and active not in new.versions and min(new.versions) in new.stored_types:
        return Deployment(problems=[_unsupported_text(active, newest)])
    if own is None or active not in old.versions:
        return None
    if (previous := old.stored_types.get(active)) is None:
        advice = f"keep the previous class, and write `version={active + 1}, before=…`"
        return Deployment(problems=[f"{own.class_name} has become a datastore; {advice}"])

    recorded = as_recorded(previous.schema)
    differences = merge(recorded, own).differences
    found = Deployment(problems=start_problems(recorded, own, active), activation=newest if newest > active else 0)
    for one in differences:
        if one.prevents_start:
            continue
        if found.activation and one.loses_data:
            found.problems.append(f"{one.text}; the `before=` class must declare it, or the migration would lose data")
        elif one.removes_value:
            found.removed_values.append(one.text)
        else:
            found.changes.append(one.text)

    found.problems += [text for version, text in new.obstacles.items() if version > active]
    found.warnings = [
        f"retired= no longer lists {entry!r}, which the cluster may still have; rehearse with a node's directory too"
        for entry in sorted(previous.retired - own.retired)
    ]
    found.warnings += misspelled_entries(own.retired, differences)
    return found


def _unsupported_text(active: int, newest: int) -> str:
    if active > newest:
        return f"version {active} is active, but this release has version {newest}; an activation cannot be undone"
    return (
        f"version {active} is active, but this release has no class for it; keep version {active} if a restart is enough, "
        "and otherwise name the previous class with `before=`"
    )
