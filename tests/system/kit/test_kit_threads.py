"""The blocking handles: they match the async ones, and work with thread pools."""

import pytest

from raftify_ffi import kit


def test_a_blocking_transaction_runs_again_after_a_conflict(kit_url):
    def double(transaction):
        seen.append(transaction.get("n"))
        if len(seen) == 1:
            numbers.set("n", 5)
        transaction.set("n", 2 * seen[-1])

    with kit.connect_blocking(kit_url) as shared:
        numbers, seen = shared.dict("numbers"), []
        numbers.set("n", 1)
        numbers.transaction(double)
        assert (seen, numbers.get("n")) == ([1, 5], 10)


def test_the_contents_of_a_typed_dict_name_the_key_that_has_another_type(kit_url):
    with kit.connect_blocking(kit_url) as shared:
        shared.dict("numbers").update({"good": 1, "bad": "one"})
        with pytest.raises(kit.WrongType, match="key 'bad' in the dict"):
            shared.dict("numbers", int).contents()
