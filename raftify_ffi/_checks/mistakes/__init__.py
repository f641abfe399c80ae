"""Warnings about mistakes in an application's class. These checks only report, and swallow their own errors.

- `finder.py`: runs the checks on a machine.
- `findings.py`: what was found, and its text. `silencing.py`: the comment that turns a warning off.
- `calls.py`: the calls of the clock and of random generators that a command can reach. `sources.py`: which functions
  those are. `replacements.py`: what to call instead. `names.py`: what the names in a function refer to. `handlers.py`:
  functions in dicts and lists. `handler_keys.py`: which of them a key can select.
  `logged_values.py`: the values that are only logged. `outputs.py`: what counts as a log
  or a metric. `counters.py`: counters outside the state. `fallbacks.py`: code that a call skips. `syntax.py`: helpers
  for syntax trees.
- For records, `calls.py` also uses `passed_fields.py`: the fields that a call passes. `model_calls.py`: what pydantic
  then runs. `replaced_fields.py`: defaults that nothing reads. `cached_properties.py`: outdated values in copies of models.
- `query_writes.py`: the lines of a query that change the state.
- `shared_objects.py`: objects that are stored twice. `object_walk.py`: a bounded walk over a state.
- `changed_rows.py`: rows of tables that were changed, and not assigned again.
- `replay.py`: the warning for a replay that differs under the same release.
"""
