"""The blocking API mirrors the async one, and its generated methods are up to date."""

import inspect
import runpy
from pathlib import Path

import pytest

from raftify_ffi import BlockingClient, BlockingRaft, Raft, RaftServiceClient, kit
from support.locations import ROOT

GENERATOR = runpy.run_path(str(ROOT / "tools" / "generate_blocking.py"))
stale_files = GENERATOR["stale_files"]

PAIRS = [(BlockingClient, RaftServiceClient), (BlockingRaft, Raft)] + [
    (getattr(kit, name), getattr(kit, name.removeprefix("Blocking")))
    for name in kit.__all__
    if name.startswith("Blocking")
]

#: The blocking methods that require their first argument, each with the reason.
OTHER_DEFAULTS = {
    "BlockingClient.propose": "there is no `prepare_propose`",
    "BlockingClient.change_config": "there is no `prepare_change_config`",
    "BlockingRaft.read": "only a function can read the store on the node's thread",
}


def public_names(cls: type) -> set[str]:
    return {name for name in dir(cls) if not name.startswith("_")}


def test_the_generated_methods_are_up_to_date() -> None:
    stale = [str(path.relative_to(ROOT)) for path in stale_files()]
    assert not stale, f"run `make blocking` to update {', '.join(stale)}"


@pytest.mark.parametrize(("blocking", "asynchronous"), PAIRS, ids=lambda cls: cls.__name__)
def test_every_async_method_has_a_blocking_one_with_the_same_parameters(blocking: type, asynchronous: type) -> None:
    missing = public_names(asynchronous) - public_names(blocking)
    assert missing == set(GENERATOR["ASYNC_ONLY"].get(asynchronous.__name__, ())), (
        f"run `make blocking`, add the method to {blocking.__name__} by hand, or list it in the generator's ASYNC_ONLY"
    )
    for name in public_names(asynchronous) - missing:
        methods = getattr(blocking, name), getattr(asynchronous, name)
        if inspect.isfunction(methods[1]):
            has_same_defaults = f"{blocking.__name__}.{name}" not in OTHER_DEFAULTS
            actual, expected = (
                [
                    (one.name, one.kind, one.default if has_same_defaults else None)
                    for one in inspect.signature(method).parameters.values()
                ]
                for method in methods
            )
            assert actual == expected, f"{blocking.__name__}.{name} has other parameters than its async version"


def test_a_blocking_node_adds_only_the_calls_that_it_inherits_from_the_client() -> None:
    assert public_names(BlockingRaft) - public_names(Raft) == {"change_config", "debug_node", "get_peers", "reserve_id"}


MODULE = '''
class Lamp:
    async def switch({parameters}) -> bool:
        """Switches the lamp."""

    async def dim(self) -> None:
        """Dims the lamp."""

class BlockingLamp:
    def _run(self, what, work):
        return what, work(self.lamp)

    def dim(self):
        return "by hand"

    # ---- generated from `Lamp` by tools/generate_blocking.py; do not edit

    def removed(self): ...
'''


def test_a_generated_method_passes_on_every_kind_of_argument(tmp_path: Path) -> None:
    path = tmp_path / "lamp.py"
    path.write_text(MODULE.format(parameters="self, a, /, lamp=2, *c, d, e=5, **f"))
    path.write_text(stale_files(tmp_path)[path])
    assert not stale_files(tmp_path)

    class Lamp:
        def switch(self, *args: int, **kwargs: int) -> object:
            return args, kwargs

    blocking = runpy.run_path(str(path))["BlockingLamp"]()
    blocking.lamp = Lamp()
    assert blocking.switch(1, d=4) == ("switch()", ((1, 2), {"d": 4, "e": 5}))
    assert blocking.switch(1, 0, 3, d=4, g=6) == ("switch()", ((1, 0, 3), {"d": 4, "e": 5, "g": 6}))
    assert blocking.dim() == "by hand"
    assert not hasattr(blocking, "removed")


@pytest.mark.parametrize("annotation", ["Iterable[str]", "Callable[[], None] | None"])
def test_a_method_that_runs_the_callers_code_must_be_written_by_hand(tmp_path: Path, annotation: str) -> None:
    (tmp_path / "lamp.py").write_text(MODULE.format(parameters=f"self, given: {annotation}"))
    with pytest.raises(ValueError, match=r"Lamp\.switch .* by hand"):
        stale_files(tmp_path)
