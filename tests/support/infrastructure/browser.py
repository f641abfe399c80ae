"""Drives a page in headless Chromium."""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

from support.plugins.skips import need
from support.polling import TIMEOUT
from support.running.processes import Process


class Browser:
    """One page in headless Chromium, driven through the DevTools protocol."""

    def __init__(self, page: aiohttp.ClientWebSocketResponse) -> None:
        self._page = page
        self._last = 0

    async def call(self, method: str, **parameters: Any) -> dict[str, Any]:
        self._last += 1
        await self._page.send_json({"id": self._last, "method": method, "params": parameters})
        while (reply := await self._page.receive_json()).get("id") != self._last:
            pass
        return dict(reply["result"])

    async def wait_for(self, expression: str) -> Any:
        """Returns the value of a JavaScript expression, once it is true."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            answer = (await self.call("Runtime.evaluate", expression=expression))["result"]
            if answer.get("value"):
                return answer["value"]
            assert time.monotonic() < deadline, f"{expression}: {answer}"
            await asyncio.sleep(0.05)


@asynccontextmanager
async def open_browser(tmp_path: Path) -> AsyncIterator[Browser]:
    need("chromium")
    options = ["headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking"]
    options += [
        "disable-component-update",
        "disable-sync",
        "remote-debugging-port=0",
        f"user-data-dir={tmp_path}/browser",
    ]
    if os.geteuid() == 0:
        options.append("no-sandbox")
    with Process(["chromium", *(f"--{option}" for option in options), "about:blank"], tmp_path) as chromium:
        listening = await asyncio.to_thread(chromium.wait_for_line, "DevTools listening on", TIMEOUT)
        address = listening.split("//")[1].split("/")[0]
        async with aiohttp.ClientSession() as session:
            # Chromium listens before it has opened its first page, so ask for a new one.
            async with session.put(f"http://{address}/json/new") as reply:
                page = await reply.json()
            async with session.ws_connect(page["webSocketDebuggerUrl"]) as connection:
                yield Browser(connection)
