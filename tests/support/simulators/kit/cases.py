"""Regression cases: failing runs that are saved as JSON files in `cases/`, and that the tests replay."""

import re
from dataclasses import replace
from pathlib import Path

import msgspec

from .profile import Profile
from .run import SeedFailed, run

CASES = Path(__file__).with_name("cases")


def load(path: Path) -> Profile:
    return msgspec.json.decode(path.read_bytes(), type=Profile)


def keep(profile: Profile, name: str, directory: Path = CASES) -> Path:
    """Saves a failing run, without the faults and limits that its failure does not need."""
    path = directory / f"{name}.json"
    with path.open("xb") as file:
        file.write(msgspec.json.format(msgspec.json.encode(_shrink(profile)), indent=1) + b"\n")
    return path


def _shrink(profile: Profile) -> Profile:
    symptom = _symptom(profile)

    def either(simpler: Profile) -> Profile:
        return simpler if _symptom(simpler) == symptom else profile

    for chance in ("error_chance", "cancel_chance", "depose_chance", "restore_chance"):
        profile = either(replace(profile, **{chance: 0}))
    for fault in reversed(profile.faults):
        profile = either(replace(profile, faults=tuple(one for one in profile.faults if one is not fault)))
    for name in profile.limits:
        profile = either(replace(profile, limits={key: one for key, one in profile.limits.items() if key != name}))
    return profile


def _symptom(profile: Profile) -> str | None:
    """Returns the failure of a run without its numbers and names, or None if it passes."""
    try:
        run(profile)
    except SeedFailed as failure:
        return re.sub(r"\S*\d\S*", "", repr(failure.__cause__))
    return None
