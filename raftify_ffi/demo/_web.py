"""The demo's web server. It listens only on the loopback interface.

Any website open in a local browser can send requests to it. `Handler` rejects a foreign `Host` header. To prevent
cross-site request forgery, this server also requires an `Origin` header that is absent or matches it.
"""

import json
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Final

from raftify_ffi import RaftError

from .._monitor.web import BASE_CSS, Handler, Server
from ._chaos import Chaos
from ._cluster import CannotDo, Cluster
from ._node import REPORT_INTERVAL_S, Board
from ._process import NodeProcess
from ._view import View

HERE: Final = Path(__file__).parent
FILES: Final = {
    "/": HERE / "page.html",
    "/base.css": BASE_CSS,
    "/page.css": HERE / "page.css",
    "/page.js": HERE / "page.js",
    "/drawings.js": HERE / "drawings.js",
}
#: The action for each node button, keyed by the last segment of its path: `POST /nodes/2/kill`.
ACTIONS: Final[dict[str, Callable[[Cluster, NodeProcess], None]]] = {
    "kill": Cluster.kill,
    "start": Cluster.start_again,
    "pause": Cluster.pause,
    "resume": Cluster.resume,
    "cut": Cluster.cut,
    "mend": Cluster.mend,
    "lead": Cluster.lead,
    "replace": Cluster.replace,
}
#: The maximum size of a request body. The longest valid body is a message of 200 characters.
MAX_BODY_BYTES: Final = 4096


class WebServer(Server):
    def __init__(self, port: int, cluster: Cluster, chaos: Chaos, view: View) -> None:
        super().__init__("127.0.0.1", port, Requests)
        self.cluster = cluster
        self.chaos = chaos
        self.view = view


class Requests(Handler):
    server: WebServer
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if not self._is_for_us():
            return
        if self.path == "/events":
            self._send_frames()
        elif self.path in FILES:
            self.answer_with_file(FILES[self.path])
        else:
            self.answer(HTTPStatus.NOT_FOUND, b"page not found\n")

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > MAX_BODY_BYTES:
            self.close_connection = True
            self.answer(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, b"the request body is too large\n")
            return
        body = self.rfile.read(int(length))
        if not self._is_for_us():
            return
        try:
            known = self._do(self.path.split("/")[1:], body.decode(errors="replace"))
        except (CannotDo, RaftError) as error:
            self.server.cluster.tell(str(error))
            self.answer(HTTPStatus.CONFLICT, f"{error}\n".encode())
        else:
            self.answer(*((HTTPStatus.OK, b"done\n") if known else (HTTPStatus.NOT_FOUND, b"unknown action\n")))

    def _do(self, path: list[str], text: str) -> bool:
        """Runs the action for `path`. Returns False if the path is unknown."""
        cluster = self.server.cluster
        match path:
            case ["nodes"]:
                cluster.add()
            case ["nodes", node_id, action] if action in ACTIONS:
                ACTIONS[action](cluster, cluster[node_id])
            case ["chaos", ("on" | "off") as switch]:
                self.server.chaos.switch(switch == "on")
            case ["text"]:
                cluster.client.call(Board.say, text)
            case _:
                return False
        return True

    def _is_for_us(self) -> bool:
        """If the request comes from another site's page, responds with 403 and returns False."""
        own_origin = f"http://{self.headers.get('Host', '')}"
        if self.headers.get("Origin", own_origin) == own_origin:
            return True
        self.answer(HTTPStatus.FORBIDDEN, f"open http://127.0.0.1:{self.server.server_port}/ instead\n".encode())
        return False

    def _send_frames(self) -> None:
        """Streams frames as server-sent events until the page is closed."""
        self.close_connection = True
        self.send_response(HTTPStatus.OK)
        self.finish_headers("text/event-stream", ("Connection", "close"))
        since = 0.0
        while True:
            frame = self.server.view.frame(since)
            since = frame["answers"][-1][0] if frame["answers"] else since
            self.wfile.write(b"data: " + json.dumps(frame).encode() + b"\n\n")
            time.sleep(REPORT_INTERVAL_S)
