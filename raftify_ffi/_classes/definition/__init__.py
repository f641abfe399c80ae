"""What a `class` statement declares, and the checks that run when it is inspected.

- `replicated.py`: the base class, which inspects its subclasses. `methods.py`: the decorators.
- `class_rules.py`: the points at which a datastore differs.
- `interface.py`: one version of a class. `hashes.py`: how members compare it.
- `alarm_handlers.py`: whether `on_alarm` is a command. `description.py`: a class as plain data.
- `signature.py`: a method in one version. `arguments.py`: its arguments.
- `query_check.py`: queries that change the state. `state_id.py`: noticing a replaced state.
- `layout.py`: the fields and parts. `part_paths.py`: finding a part and running its methods.
- `atomic_classes.py`: `atomic=`, and the fields that it allows. `transactions.py`: running such a class's commands.
- `direct_calls.py`: its other methods, when no node calls them.
- `upgrades.py`: the versions that a class covers. `carry_over.py`: the fields that a migration keeps.
- `datastore_hints.py`: the sentence with which messages mention `Datastore`.
- `format_markers.py`, `costs.py` and `accounts.py`: the formats and memory of the library's parts.
"""
