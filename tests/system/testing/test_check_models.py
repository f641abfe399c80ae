"""`check` runs a class that stores pydantic models."""

from datetime import UTC, datetime

import pytest

from raftify_ffi import command
from raftify_ffi.testing import CheckFailed, check
from support.programs.model_node import Line, Order, Shop

ORDER = Order(lines=[Line(item="tea")], total=1)


class CarelessShop(Shop):
    @command
    def touch_and_fail(self, key: int) -> None:
        self.orders[key].status = "open"  # its default, so only `model_fields_set` changes
        raise ValueError("no")


def test_a_class_with_models_passes() -> None:
    placed = datetime(2027, 1, 1, tzinfo=UTC)
    check(Shop, [(Shop.put, 1, ORDER), (Shop.create, 2, placed), (Shop.both, 1)])


@pytest.mark.deep
@pytest.mark.filterwarnings("ignore:no call of")
def test_a_change_of_the_set_fields_counts_as_a_change_of_the_state() -> None:
    with pytest.raises(CheckFailed, match="model_fields_set"):
        check(CarelessShop, [(CarelessShop.put, 1, ORDER), (CarelessShop.touch_and_fail, 1)])
