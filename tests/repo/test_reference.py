"""The generated pages of docs/reference are up to date."""

import runpy

from locations import ROOT

GENERATOR = runpy.run_path(str(ROOT / "tools" / "generate_reference.py"))


def test_the_generated_pages_are_up_to_date() -> None:
    stale = [str(path.relative_to(ROOT)) for path in GENERATOR["stale_pages"]()]
    assert not stale, f"run `make reference` to update {', '.join(stale)}"


def test_a_stale_entry_is_replaced_and_the_text_around_it_is_kept() -> None:
    before, after = "# Errors\n\n<!-- api: raftify_ffi.NoLeader -->\n", "## Next\n\nNot generated.\n"
    page = GENERATOR["generate"](f"{before}An outdated entry.\n\n{after}", detailed=True)
    assert page.startswith(f"{before}### `NoLeader`\n") and page.endswith(after)
    assert "outdated" not in page
