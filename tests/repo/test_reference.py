"""The generated pages of docs/reference are up to date."""

import dataclasses
import re
import runpy
from annotationlib import Format, get_annotations

import raftify_ffi
from raftify_ffi import Status, kit
from support.locations import ROOT

GENERATOR = runpy.run_path(str(ROOT / "tools" / "generate_reference.py"))


def test_the_generated_pages_are_up_to_date() -> None:
    stale = [str(path.relative_to(ROOT)) for path in GENERATOR["stale_pages"]()]
    assert not stale, f"run `make reference` to update {', '.join(stale)}"


def test_a_stale_entry_is_replaced_and_the_text_around_it_is_kept() -> None:
    before, after = "# Errors\n\n<!-- api: raftify_ffi.NoLeader -->\n", "## Next\n\nNot generated.\n"
    page = GENERATOR["generate"](f"{before}An outdated entry.\n\n{after}")
    assert page.startswith(f"{before}### `NoLeader`\n") and page.endswith(after)
    assert "outdated" not in page


def entry_of(name: str) -> str:
    return GENERATOR["generate"](f"<!-- api: raftify_ffi.{name} -->\n")


def test_methods_show_their_signatures_and_arguments() -> None:
    entry = entry_of("Raft")
    assert "@classmethod\ndef build(\n    node_id: int,\n" in entry
    assert "async def propose(data: Buffer, *, timeout: Timeout = DEFAULT) -> bytes\n" in entry
    assert "def watch(what: Buffer, /) -> Watch[bytes]\n" in entry  # an overload
    assert "\n- `raft_addr`: The `host:port`" in entry


def test_every_field_of_status_has_a_type_and_a_description() -> None:
    entry = entry_of("Status")
    types = get_annotations(Status, format=Format.STRING)
    for field in dataclasses.fields(Status):
        assert f"\n- `{field.name}` (`{types[field.name]}`): " in entry


def test_raftify_py_methods_come_last() -> None:
    methods = re.findall(r"^#### `Raft\.(\w+)`", entry_of("Raft"), re.MULTILINE)
    assert methods[methods.index("bootstrap") :] == [
        "bootstrap",
        "get_raft_node",
        "prepare_join",
        "prepare_member_bootstrap_ready",
        "member_bootstrap_ready",
    ]


def test_every_blocking_class_has_an_entry_or_names_the_members_that_differ() -> None:
    folder = ROOT / "docs" / "reference" / "api"
    entries = "".join(page.read_text(encoding="utf-8") for page in folder.glob("*.md"))
    table = (folder / "blocking.md").read_text(encoding="utf-8")
    # A class continues in the rows whose first cells are empty.
    rows = re.findall(r"^\| `(\w+)` \| \[?`(\w+)`(.*(?:\n\| \|.*)*)", table, re.MULTILINE)
    modules = {name: module for module in (raftify_ffi, kit) for name in module.__all__}

    without_entry = {name for name in modules if name.startswith("Blocking") and f"### `{name}`" not in entries}
    assert {name for name, _, _ in rows} == without_entry

    for name, mirrored, differences in rows:
        members = set(dir(getattr(modules[name], name))) - set(dir(getattr(modules[mirrored], mirrored)))
        missing = [member for member in members if not member.startswith("_") and f"`{member}`" not in differences]
        assert not missing, f"only {name} has {missing}, so add them to its row in blocking.md"
