"""`PartProxy` reports the same error for every call and watch that an older release lacks."""

import pytest

from raftify_ffi import Refused, kit
from raftify_ffi._calls.calls import Path
from raftify_ffi._client.client_caller import ClientCaller
from raftify_ffi._model.url import ClusterUrl
from raftify_ffi.kit._common import upgrade
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.kit._common.tracker import StateTracker


class Refusing(ClientCaller):
    """Refuses everything with the same text."""

    def __init__(self, text):
        super().__init__(ClusterUrl(()), session=False)
        self._text = text

    async def ask(self, *_, **__):
        raise Refused(self._text, code="raftify.wrong_call")

    propose = ask


CALLS = {
    "command": lambda part: part.call(kit.Dicts.touch_key, "d", "k", None),
    "query": lambda part: part.call(kit.Dicts.key_count, "d"),
    "watch": lambda part: anext(part.watch(kit.Dicts.key_count, "d")),
    "tracked query": lambda part: StateTracker(part).query(kit.Dicts.key_count, "d"),
    "tracked watch": lambda part: anext(StateTracker(part).watch(kit.Dicts.key_count, "d")),
}


@pytest.mark.parametrize("kind", CALLS)
async def test_an_unknown_method_is_reported_as_an_older_release(kind):
    text, feature = "Dicts has no query 'key_count' on this node", "size()"
    if kind == "command":
        text, feature = "Dicts has no command 'touch_key'", "touch()"
    with pytest.raises(Refused) as raised:
        await CALLS[kind](PartProxy(Refusing(text), Path(("dicts",))))
    assert (raised.value.code, raised.value.committed) == ("raftify.older_release", False)
    assert raised.value.text.startswith(f"{feature} is not available")


@pytest.mark.parametrize("kind", CALLS)
async def test_a_missing_part_is_not_reported_as_an_older_release(kind):
    with pytest.raises(Refused, match="has no part") as raised:
        await CALLS[kind](PartProxy(Refusing("Shop has no part 'dicts'; available parts: none"), Path(("dicts",))))
    assert raised.value.code == "raftify.wrong_call"


def test_every_described_feature_is_a_part_or_one_of_its_methods():
    state = kit.SharedState()
    parts = {type(part).__name__: type(part) for part in (state, *vars(state).values())}
    for name in upgrade._FEATURES:
        part, _, method = name.partition(".")
        assert hasattr(parts[part], method or "__raftify__"), name
