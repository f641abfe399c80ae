"""The groups `lease`, `limiter` and `channel`."""

import asyncio
import subprocess

from raftify_ffi import kit
from support.client.kit_cli_coordination import cli as cli
from support.client.kit_cli_coordination import url as url


async def test_the_hint_for_the_next_page_can_be_pasted_into_a_shell(url, cli):
    name = "a'\n\x1b1\\ é\u202e"
    async with kit.connect(url) as shared:
        for one in (name, "b"):
            await shared.counter(one).add()
    word = (await cli("counter list --limit 1"))[1].partition("--after ")[2]
    assert await asyncio.to_thread(subprocess.check_output, ["bash", "-c", f"printf %s {word}"]) == name.encode()
