"""Replicated SQLite. `raftify_ffi.kit` exports the public names. Each layer imports only from those below it:

- `store.py`: `SqliteStore`. `node_store.py` opens its file with `node/pages/` or `legacy/`, and switches between them.
- `legacy/`: the frozen engine that replicates statements.
- `client/` and `node/`: the two sides of a call. They do not import each other.
- `controls.py` checks statements that control a transaction, and `dumps.py` describes a database as SQL.
- `syntax.py` classifies statements.
- `format.py` and `commands.py` encode messages. Logs store them, so they must stay readable.
- `errors.py`, `flags.py` and `tokens.py`: shared refusals, flags that travel as SQL text, and the tokeniser.
"""
