"""What a node says about the check of a replay (S47, checked replay)."""

from __future__ import annotations

from ..._util.escape import escape
from .dry_run import ReplayDifference
from .policy import Action, Pair


def difference_text(difference: ReplayDifference, pair: Pair, action: Action) -> str:
    found = (
        f"this release replays the log to another state than the previous release: `{escape(difference.label)}` "
        f"differs at index {difference.recorded.index}"
    )
    if action is Action.NOTICE:
        return f"{found}. The node keeps the new state because of accept_code; remove that after this deployment"

    if action is Action.REFUSE:
        effect = 'Nothing was applied, because changed_code is "refuse"'
    else:
        effect = "The state differs from what was acknowledged, and the next snapshot makes that permanent"

    return (
        f"{found}. {effect}. {pair.edits_text()}. To replay the log correctly, start the release that applied it, and stop it "
        "gracefully before you deploy. A changed command must keep its old behaviour until a new version is active. To "
        f'keep the new state instead, or if the commands were never deterministic, set accept_code="{pair.state_hash}"'
    )


def unchecked_text(first_index: int, last_index: int, obstacle: str) -> str:
    reason = obstacle or "no recorded comparison of the whole state follows them"
    return (
        f"another release may have applied the entries from index {first_index} to {last_index}, and their replay is "
        f"unchecked, because {reason}; stop nodes gracefully before you deploy, so that they replay nothing"
    )
