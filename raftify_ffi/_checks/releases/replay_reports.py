"""What a node says about the check of a replay (S47, checked replay)."""

from ..._util.escape import escape
from .hash_comparison import ReplayDifference
from .policy import Action, Pair


def difference_text(difference: ReplayDifference, pair: Pair, action: Action, snapshot_index: int) -> str:
    found = (
        f"this release replays the log to another state than the previous release: `{escape(difference.label)}` "
        f"differs at index {difference.recorded.index}"
    )
    if action is Action.NOTICE:
        return f"{found}. The node keeps the new state because of accept_code; remove that after this deployment"

    recorded = difference.recorded
    sentences = [found, pair.edits_text()]
    if recorded.unchecked_until > snapshot_index:
        sentences.append(
            f"The previous release applied the entries after index {recorded.unchecked_until}, but replayed earlier "
            "ones unchecked, so either state may differ from what was acknowledged"
        )

    if action is Action.REFUSE:
        sentences.append(
            'The node has stopped, because changed_code is "refuse". For the state that the log led to before, start '
            "the release that applied it, and stop it gracefully before you deploy"
        )
    else:
        sentences.append(
            f"While the node's snapshot_index is below {recorded.index}, starting the previous release undoes this, "
            "and replays the newer commands with its own code. After that, only a backup or another member has the "
            "previous state"
        )

    sentences.append(
        "If this release's state is the right one, or the commands were never deterministic (they use the clock, a "
        f'global variable or the order of a set), set accept_code="{pair.state_hash}"'
    )
    return ". ".join(sentences)


def unchecked_text(first_index: int, last_index: int, reason: str) -> str:
    return (
        f"another release may have applied the entries from index {first_index} to {last_index}, and their replay is "
        f"unchecked, because {reason}; stop nodes gracefully before you deploy, so that they replay nothing"
    )
