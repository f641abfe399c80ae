"""Stops each cluster of the manual and the examples, and starts it again with the same commands.

- `scenario.py`: the restarts and their checks, for any kind of node.
- `nodes.py`: how a node is started, stopped and called.
- `counters.py`: how each state machine stores the number that must survive.
- `recipe.py`: reads a page's programs and commands, and runs them with free ports.
- `inventory.py`: the table of programs.
"""
