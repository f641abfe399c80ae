"""Generates releases of a till from all combinations of a few edits. `data/verdicts.json` judges each pair."""

import itertools

_PROGRAM = """
@dataclass
class Receipt:
    total: int
    {field}
class Till(Replicated, version={version}):
    total: int = 0
    {hook}
    @command{marker}
    def sell(self, cents: int) -> Receipt:
        self.total += {amount}
        return Receipt(self.total)
"""


def programs() -> list[str]:
    amounts = ["cents", "cents + 1"]
    found = [_PROGRAM.format(version=1, field="", hook="", marker="", amount=amount) for amount in amounts]

    markers = [(2, ""), (2, "(changed=2)"), (3, "(changed=3)")]
    activations = [(0, ""), (5, "@on_activation(2)\n    def convert(self): self.total *= 2")]
    for (version, marker), (tip, hook), amount in itertools.product(markers, activations, [*amounts, "Receipt(1).tip"]):
        field = f"tip: Annotated[int, Since(2)] = {tip}"
        found.append(_PROGRAM.format(version=version, field=field, hook=hook, marker=marker, amount=amount))
    return found
