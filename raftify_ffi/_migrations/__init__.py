"""Takes a machine from one class version to the next, for both kinds of class (S49, activations).

Start with `activation.py`, whose `Upgradable` lists the hooks that a machine provides. `next_state.py` builds the new state.
"""
