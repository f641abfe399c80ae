"""Datastores: classes whose commands only the leader runs, and whose log has the changed rows (S54, datastores).

- `base.py`: `Datastore`, and the rules for its definition. `row_type.py`: how it encodes rows and fields.
- `batch.py`: runs the commands of a batch on the leader. `changes.py`: what one of them has changed. `quota.py`: whether
  that fits. `undo.py`: takes the changes back.
- `calls.py`: calls and results between releases. `call_shapes.py`: the types of a method. `call_notes.py`: what a caller
  says about its release. `call_conversion.py`: the conversion.
- `repairs.py`: the library's commands that change rows directly. `repair_run.py`: runs one in a batch. `schema_check.py`:
  checks its keys and rows.
- `entries.py`: the format of a log entry. `display.py`: its summary.
- `contents.py`: the stored state, to which every node applies the entries.
- `schema.py`: the types that the state records. `snapshots.py` and `digests.py`: writing, reading and hashing the state.
  `stored_schemas.py`: finds the last schema in a node's directory.
- `merging.py`: compares a release with the schema. `compatibility.py`: what the release may do as a result. `retired.py`:
  the keyword `retired=`. `advice.py` and `migration_source.py`: the errors.
- `stored_type.py`: converts a row between the schema and a release's types. `unknown_fields.py`: decides what happens to
  the fields that a release does not declare. `older_changes.py` and `encoded_value.py`: tell it what a command reads and
  writes. `unknown_value.py`: the errors.
- `constraints.py`: the values that break a tighter constraint. `field_checks.py`: the check of an assigned field.
  `class_defaults.py`: defaults that only a class holds. `encoders.py`: writes those, and checks enums with `_missing_`.
- `indexes/`: the indexes of tables. `index_building.py`: builds them for a node's contents.
- `versions.py`: the hashes of versions. `migration.py`: stores the result of a migration.
- `binding.py`: lets the application's object read that state, and rejects writes outside of commands.
- `machine.py`: the store that joins these parts.

Applying, snapshots, digests and sizes use only `Contents`, and never the application's class. Only the choice of
indexes comes from it.
"""
