"""What a node does for either kind of class. The rest of `_node/` reaches it only through the drivers.

- `class_driver.py`: creates the next two for a node.
- `class_services.py`: the steps of a start and a stop. `class_caller.py` and `query_batches.py`: typed calls.
- `class_host.py`: what the machine uses of its node.
- `maintenance.py`: the background work, which includes `initial_state.py`, `size_monitor.py` and `eviction.py`.
- `alarm_clock.py`, `leader_contact.py` and `unreported_time.py`: the time for alarms.
- `release_checks.py`: owns `changed_code.py` and `replay_check.py`, which uses `hash_writer.py` and `own_replay.py`.
- `development_advice.py`: what to add to the refusal of a release.
"""
