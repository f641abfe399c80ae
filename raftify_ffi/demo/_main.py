"""The entry point of `raftify_cli demo`: starts and stops the cluster and the web server."""

import tempfile
import threading
import time
import webbrowser
from pathlib import Path
from typing import Final

from raftify_ffi._node.signals import EndSignals
from raftify_ffi.testing._variables import without_credential_variables

from ._chaos import Chaos
from ._cluster import CannotDo, Cluster
from ._view import View
from ._web import WebServer
from ._writer import Writer

#: The web server's default port. If it is in use, the demo picks a free one.
PORT: Final = 8070
#: The interval between polls of the cluster, in seconds.
POLL_INTERVAL_S: Final = 0.1


def run(port: int | None, open_browser: bool) -> None:
    """Runs the demo until Ctrl-C, SIGTERM or SIGHUP. Raises `CannotDo` if the web server cannot
    listen on `port`."""
    with (
        tempfile.TemporaryDirectory(prefix="raftify-demo-", ignore_cleanup_errors=True) as directory,
        EndSignals() as signals,
        without_credential_variables(),  # the relays must be able to read which node is calling
    ):
        cluster = Cluster(Path(directory))
        try:
            writer, chaos = Writer(cluster), Chaos(cluster)
            with _page(port, cluster, chaos, View(cluster, writer, chaos)) as page:
                cluster.start()
                writer.start()
                threading.Thread(target=page.serve_forever, daemon=True).start()
                url = f"http://127.0.0.1:{page.server_port}/"
                print(f"open {url} in a browser; press Ctrl-C to stop the demo", flush=True)
                if open_browser:
                    webbrowser.open(url)
                printed = 0
                while signals.first is None:
                    cluster.look()
                    writer.look()
                    chaos.look()
                    for told in cluster.news[printed:]:
                        print(told.clock, told.text, flush=True)
                        printed += 1
                    time.sleep(POLL_INTERVAL_S)
                page.shutdown()
        finally:
            cluster.close()


def _page(port: int | None, cluster: Cluster, chaos: Chaos, view: View) -> WebServer:
    try:
        return WebServer(port or PORT, cluster, chaos, view)
    except OSError as error:
        if port is None:  # another demo may be using the default port
            return WebServer(0, cluster, chaos, view)
        raise CannotDo(
            f"cannot listen on port {port}: {error.strerror}; choose another --port, or omit it to use a free one"
        ) from error
