"""`raftify_cli demo`: runs a cluster of local processes, and a web page where you can kill, pause,
isolate and replace its nodes.

The demo is an ordinary application of this package, so you can copy from it:

- `_node.py`: the datastore, and the entry point of a node process.
- `_writer.py`: a client that writes continuously.
- `_process.py`: starts, stops and monitors one node process.
- `_cluster.py`: tracks all nodes and implements the page's buttons.
- `_chaos.py`: injects random faults.
- `_web.py`: the web server.
- `_view.py`: builds the JSON frames that the page renders.
- `page.html`, `page.css`, `page.js`, `drawings.js`: the page. It shares its basic styles and the server's
  plumbing with the status page, in `_monitor/`.

Nothing here is public API. Names can change in any release.
"""

__all__: list[str] = []
