"""Warnings about mistakes in an application's class. These checks only report, and swallow their own errors.

- `finder.py`: runs the checks on a machine.
- `findings.py`: what was found, and its text. `silencing.py`: the comment that turns a warning off.
- `calls.py`: the lines that call the clock or a source of randomness. `call_observer.py`: records those calls in one
  run. `sources.py`: which functions those are.
- `shared_objects.py`: objects that are stored twice. `object_walk.py`: a bounded walk over a state.
- `changed_rows.py`: rows of tables that were changed, and not assigned again.
- `suspended_handlers.py`: an `on_alarm` that never runs.
- `replay.py`: the warning for a replay that differs under the same release.
"""
