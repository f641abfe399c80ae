"""The code blocks of the pages for operators: Deploy, Maintain, and their sections in the limits and the recipes."""

from support.locations import ROOT
from support.running.doc_examples import blocks, blocks_of

DEPLOY = blocks(ROOT / "docs" / "deploy.md")
MAINTAIN = blocks(ROOT / "docs" / "maintain.md")
LIMITS = blocks_of("reference/limits", "disks-and-memory.md")
MEMBERSHIP = blocks_of("operations", "membership.md")
RECIPES = blocks_of("guides", "certificates.md", "deployment-recipes.md", "scaling.md", "secrets.md")


def code_of(directive: str) -> str:
    """Returns the text of the only block with this directive."""
    pages = DEPLOY + MAINTAIN + LIMITS + MEMBERSHIP + RECIPES
    (found,) = [block.text for block in pages if block.directive == directive]
    return found
