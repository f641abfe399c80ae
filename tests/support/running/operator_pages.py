"""The code blocks of the pages for operators: Deploy, Maintain, and their sections in the limits."""

from __future__ import annotations

from support.locations import ROOT
from support.running.doc_examples import blocks

DEPLOY = blocks(ROOT / "docs" / "deploy.md")
MAINTAIN = blocks(ROOT / "docs" / "maintain.md")
LIMITS = blocks(ROOT / "docs" / "reference" / "limits.md")


def code_of(directive: str) -> str:
    """Returns the text of the only block with this directive."""
    (found,) = [block.text for block in DEPLOY + MAINTAIN + LIMITS if block.directive == directive]
    return found
