"""The interface that programs are written against, as facts: names, and their forms.

`data/interface/` holds that of the previous release, with its C header. `system/compat/test_interface.py` checks that its programs keep working.
"""

from typing import Final

from support.locations import ROOT

#: For each commit its facts, `<commit>.txt`, and its header, `<commit>.h`.
RECORDED: Final = ROOT / "tests" / "data" / "interface"


def read(text: str) -> dict[str, str]:
    """Facts from a file's lines, `name: form`."""
    return dict(line.split(": ", 1) for line in text.splitlines())


def write(facts: dict[str, str]) -> str:
    return "".join(f"{name}: {form}\n" for name, form in sorted(facts.items()))
