"""`Table`, and the byte tables under it and under the kit."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from support.compat.table_history import digest_of, digest_of_limits
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica
from support.replicated.table import EXAMPLES, TEXT, Order, Shop
from support.replicated.table import small_limits as small_limits

KEYS = st.tuples(st.sampled_from(["", "a", "a\0", "b"]), st.integers(-3, 3))
ORDERS = st.builds(Order, st.floats(allow_nan=False), st.sets(TEXT, max_size=3))
ACTIONS = st.sampled_from(["put"] * 6 + ["delete", "forget", "reset", "restart"])


@EXAMPLES
@given(st.lists(st.tuples(ACTIONS, KEYS, ORDERS, KEYS, st.booleans()), min_size=15))
async def test_a_table_matches_a_dict_across_restarts(steps: list[Any]) -> None:
    replicas, model = [Replica(Shop), Replica(Shop)], {}
    for action, key, order, other, reverse in steps:
        if action == "restart":
            await replicas[1].restart()
        for replica in replicas:
            if action == "put":
                replica.call(Shop.put, key, order)
            elif action == "delete":
                assert replica.call(Shop.delete, key) == (key in model)
            elif action == "forget":
                replica.call(Shop.forget, key[0], reverse)
            elif action == "reset":
                replica.call(Shop.reset, model | {key: order})
        if action in ("put", "reset"):
            model[key] = order
        elif action != "restart":
            model = {one: model[one] for one in model if (one != key if action == "delete" else one[0] != key[0])}
        table, items = replicas[1].state.orders, sorted(model.items(), reverse=reverse)
        assert (len(table), table.get(other), other in table) == (len(model), model.get(other), other in model)
        assert list(table.scan(other, key, reverse=reverse)) == [one for one in items if other <= one[0] < key]
        assert list(table.scan(other, prefix=key[:1], reverse=reverse)) == [
            one for one in items if other <= one[0] and one[0][0] == key[0]
        ]
    first, second = (replica.state.orders for replica in replicas)
    assert list(first.items()) == sorted(model.items()) == list(zip(second, second.values()))
    assert list(reversed(first)) == sorted(model, reverse=True) and first.size == second.size
    assert replicas[1].call(Shop.everything) == model == replicas[0].call(Shop.everything)
    assert not await differences(*(replica.machine.digest for replica in replicas))


async def test_the_kit_has_the_results_and_snapshots_of_release_0_2_0() -> None:
    """Its digests include the order of dicts, so another order would raise an alarm after a rollback."""
    assert [await digest_of(format) for format in (1, 2)] == ["a48f0d06fc455eac", "c713863ada55e125"]
    assert await digest_of_limits() == "6885beb070078e87"
