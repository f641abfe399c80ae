"""The calls for a dict's rate limit windows and for `replace`, and their model. They run beside counters and sets."""

import itertools
import time
from collections import Counter

from msgspec import msgpack

from .cluster import EPOCH, Entry
from .world import Client, World

DICT = "windows"
LIMIT, WINDOW_S = 4, 3.0
COMMANDS = ("hit_moving_window", "hit_sliding_window", "replace_key")


class Windows:
    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        #: The time and cost of every hit in the moving window, in the order of the log.
        self.hits: list[tuple[float, int]] = []
        #: The other keys.
        self.values: dict[str, int] = {}
        self.numbers = itertools.count()
        #: By client, command and result: the outcomes that no call has returned yet.
        self.results: Counter[tuple] = Counter()
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.part != "dicts":
            return
        arguments, dicts = entry.arguments, self.world.cluster.state.dicts
        if entry.refusal:
            assert entry.name == "pass_time" or self.world.cluster.format < 3, f"a command was refused: {entry}"
        elif entry.name == "hit_moving_window":
            self._check_moving_window(arguments["amount"], arguments["now"], entry.result)
        elif entry.name == "hit_sliding_window":
            total = self.values.get(arguments["key"], 0) + arguments["amount"]
            carried_over = int(self.values.get(arguments["previous"], 0) * arguments["weight"])
            assert entry.result == (carried_over + total <= LIMIT), f"wrong result: {entry}"
            if entry.result:
                self.values[arguments["key"]] = total
        elif entry.name == "replace_key":
            assert entry.result == ("session" in self.values), f"wrong result: {entry}"
            if entry.result:
                self.values["session"] = msgpack.decode(arguments["data"])
        elif entry.name == "write" and (data := arguments["values"]["session"]):
            self.values["session"] = msgpack.decode(data)
        elif entry.name == "pass_time":
            self.values = {key: value for key, value in self.values.items() if dicts.get(DICT, key)}
        stored = {key: msgpack.decode(data) for key, data in dicts.all_data(DICT).items()}
        assert {key: value for key, value in stored.items() if "\t" not in key} == self.values
        assert len(stored) - len(self.values) <= LIMIT + 1, "displaced hits were kept"
        self.results[entry.link, entry.name, entry.result is True] += 1

    def _check_moving_window(self, amount: int, sent_at: float, is_admitted: bool) -> None:
        """A hit takes effect between its call and its commit, and hits may be committed out of order."""
        if is_admitted:
            recent = [cost for at, cost in self.hits if at > EPOCH + self.world.now - WINDOW_S]
            assert sum(recent) + amount <= LIMIT, "a moving window has exceeded its limit"
            self.hits.append((sent_at, amount))
        else:
            possible = itertools.dropwhile(lambda hit: hit[0] <= sent_at - WINDOW_S, self.hits)
            assert sum(cost for _, cost in possible) + amount > LIMIT, "a moving window with room has rejected a hit"

    async def use(self, client: Client) -> None:
        windows = client.shared.dict(DICT)
        command, amount = self.random.choice([*COMMANDS, *COMMANDS[:2], "write"]), self.random.choice([1, 1, 2, 5])
        period, elapsed = divmod(time.time() / WINDOW_S, 1)
        if command == "write":
            await windows.set("session", next(self.numbers), ttl=2)
            return
        if command == "replace_key":
            result = await windows.replace("session", next(self.numbers), ttl=2)
        elif command == "hit_moving_window":
            result = await windows.hit_moving_window("moving", amount, limit=LIMIT, window=WINDOW_S)
        else:
            result = await windows.hit_sliding_window(
                f"{period}", amount, limit=LIMIT, previous=f"{period - 1}", weight=1 - elapsed, ttl=2 * WINDOW_S
            )
        self.results[client.link, command, result] -= 1
        assert self.results[client.link, command, result] >= 0, "a call has returned a result that it did not have"
