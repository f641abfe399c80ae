"""Warnings about mistakes in an application's class. These checks only report, and swallow their own errors.

- `finder.py`: runs the checks on a machine.
- `silencing.py`: the comment that turns a warning off.
- `calls.py`: the lines that call the clock or a source of randomness. `call_observer.py`: records those calls in one
  run. `sources.py`: which functions those are.
- `suspended_handlers.py`: an `on_alarm` that never runs.
- `replay.py`: the warning for a replay that differs under the same release.

Further checks for deterministic classes are in `_deterministic/checks/`.
"""
