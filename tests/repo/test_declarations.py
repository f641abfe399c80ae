"""Every copy of a setting, an error or an event agrees with its declaration in the engine."""

import dataclasses
import inspect
import json
import re

import raftify_ffi
from raftify_ffi import Config, RaftError, _errors
from raftify_ffi._model import config, events, raft_config
from raftify_ffi.compat._config import _OPTION_DEFAULTS
from support.locations import ROOT

ENGINE_SETTINGS = "engine/core/src/types/config.rs"
ENGINE_TIMING = "engine/core/src/types/timing.rs"
ENGINE_ERRORS = "engine/core/src/types/error.rs"
SETTINGS_PAGE = "docs/reference/settings.md"
#: Python never registers a callback with the library, so it cannot get this error.
C_ONLY_ERRORS = {"Reentrant"}


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def section(path: str, start: str, end: str) -> str:
    return read(path).split(start, 1)[1].split(end, 1)[0]


def plain(default: object) -> float | str | None:
    """Returns a default from any language in a comparable form, or None if it is not a number or a flag."""
    text = str(default).lower().replace("_", "")
    text = re.sub(r"duration::fromsecs\((\d+)\)", r"\1", text)
    if found := re.fullmatch(r"duration::frommillis\((\d+)\)", text):
        return int(found[1]) / 1000
    if found := re.fullmatch(r"(\d+) << (\d+)", text):
        return int(found[1]) << int(found[2])
    if text in ("true", "false"):
        return text
    return float(text) if re.fullmatch(r"[\d.]+", text) else None


def engine_defaults() -> dict[str, str | None]:
    """Returns the engine's settings, each with the Rust expression of its default if it is a field of its own."""
    constants = dict(re.findall(r"const (\w+): \w+ = (.+);", read(ENGINE_SETTINGS) + read(ENGINE_TIMING)))
    rows = re.findall(r"^    (\w+): .+? = (.+), [\w:]+;$", section(ENGINE_SETTINGS, "\nsettings! {", "\n}"), re.M)
    nested = re.findall(r'^ {12}"(\w+)" =>', section(ENGINE_SETTINGS, "pub fn set(", "\n    }"), re.M)
    return dict.fromkeys(nested) | {name: constants.get(default, default) for name, default in rows}


def documented_defaults() -> dict[str, str]:
    rows = re.findall(r"^\| (`.+?) \| (.+?) \| .+ \|$", read(SETTINGS_PAGE), re.M)
    return {name: default for names, default in rows for name in re.findall(r"`(\w+)`", names)}


def test_every_setting_is_listed_everywhere_with_the_engines_default() -> None:
    engine, documented = engine_defaults(), documented_defaults()
    in_python = {*config._SETTINGS, *raft_config._OPTIONS}
    own = {*config._SETTINGS, *config._PYTHON_ONLY_SETTINGS}
    defaults = {name: parameter.default for name, parameter in inspect.signature(Config).parameters.items()}
    header = dict(re.findall(r"^ \*   (\w+)  +(\S+)  ", read("include/raftify.h"), re.M))
    # Each place, with the settings that it must have and those that it has.
    places = {
        f"settings! in {ENGINE_SETTINGS}": (in_python | documented.keys() - own, engine),
        "the table in capi/src/config.rs (then run `make header`)": (engine, header),
        f"the tables in {SETTINGS_PAGE}": (engine.keys() | own, documented),
        "the parameters of Config": (own, defaults),
        "the assignments in Config.__init__": (own, vars(Config())),
        "the docstring of Config": (own, dict.fromkeys(re.findall(r"^ +(\w+): ", Config.__doc__, re.M))),
        "raftify_ffi/compat/_config.py": (
            [name for name in raft_config._OPTIONS if plain(engine.get(name)) not in (None, 0)],
            _OPTION_DEFAULTS,
        ),
    }
    problems = []
    for place, (expected, found) in places.items():
        for name in sorted(expected):
            if name not in found:
                problems.append(f"{name} is missing from {place}")
                continue
            default, copy = plain(engine.get(name)), plain(found[name])
            if None not in (default, copy) and default != copy:
                problems.append(f"{name} is {found[name]} in {place}, but {engine[name]} in the engine")
    assert not problems, "\n".join(problems)


def test_the_settings_that_can_change_at_run_time_are_the_same_everywhere() -> None:
    names = re.findall(r'"(\w+)"', section(ENGINE_SETTINGS, "const CHANGEABLE", "];"))
    assert list(config._CHANGEABLE) == names, "edit _CHANGEABLE in raftify_ffi/_model/config.py"
    places = {
        "the docstring of Raft.reconfigure": raftify_ffi.Raft.reconfigure.__doc__,
        "docs/reference/settings.md": section("docs/reference/settings.md", "`raft.reconfigure(config)`", "\n\n"),
        "raftify_node_set in capi/src/node.rs": section("capi/src/node.rs", "/// Changes one setting", "///\n"),
    }
    problems = [
        f"{name} is missing from {place}" for place, text in places.items() for name in names if name not in text
    ]
    assert not problems, "\n".join(problems)


def test_every_error_is_listed_everywhere_with_the_engines_code() -> None:
    codes = {name: int(code) for name, code in re.findall(r"^    (\w+) = (-\d+),", read(ENGINE_ERRORS), re.M)}
    assert _errors._CLASS_BY_CODE.keys() <= set(codes.values()), f"a code in @_status is missing from {ENGINE_ERRORS}"
    problems = []
    for name, code in codes.items():
        constant = "RAFTIFY_ERR" + re.sub("[A-Z]", r"_\g<0>", name).upper()
        places = {
            f"capi/src/error.rs, as {constant}": f"{constant}: i32 = {code};" in read("capi/src/error.rs"),
            "include/raftify.h (run `make header`)": f"#define {constant} {code}\n" in read("include/raftify.h"),
            f"raftify_ffi/_errors.py, as @_status({code})": code in _errors._CLASS_BY_CODE or name in C_ONLY_ERRORS,
        }
        problems += [f"{name} is missing from {place}" for place, is_there in places.items() if not is_there]
    for kind in {kind for kind in vars(_errors).values() if inspect.isclass(kind) and issubclass(kind, RaftError)}:
        name = kind.__name__
        places = {
            "the imports of raftify_ffi/__init__.py": hasattr(raftify_ffi, name),
            "__all__ in raftify_ffi/__init__.py": name in raftify_ffi.__all__,
            "docs/reference/errors.md": f"<!-- api: raftify_ffi.{name} " in read("docs/reference/errors.md"),
        }
        problems += [f"{name} is missing from {place}" for place, is_there in places.items() if not is_there]
    assert not problems, "\n".join(problems)


def test_every_event_of_the_library_is_decoded_with_all_its_keys() -> None:
    """A key or type that does not match would silently turn the event into an `UnknownEvent`."""
    samples = dict.fromkeys(["addr", "reason", "label", "backup", "path"], "text")
    samples |= {"role": "leader", "voters": [1], "learners": [], "addresses": {"1": "a:1"}, "groups": [[1, 2], [3]]}
    listed = section("capi/src/record.rs", "The events and their keys are:", "Newer libraries may add events")
    classes = set()
    for names, keys in re.findall(r"(?:- |; )(\w+_\w+(?:, \w+)*)(?:: ([\w, ]+))?", re.sub(r" \(.*?\)", "", listed)):
        facts = {key: samples.get(key, 7) for key in re.findall(r"\w+", keys)}
        for name in names.split(", "):
            event = events.event_from_json(json.dumps({"event": name, **facts}).encode())
            assert json.loads(json.dumps(dataclasses.asdict(event))) == facts, name
            classes.add(type(event))
    assert classes == set(events._CLASS_BY_NAME.values())


def test_the_header_names_the_release_that_added_each_function() -> None:
    (recorded,) = (ROOT / "tests/data/interface").glob("*.h")
    released = recorded.read_text()
    header = (ROOT / "include/raftify.h").read_text()
    functions = re.findall(r"/\*\*((?:(?!\*/).)*)\*/\n[\w *]*\b(raftify_\w+\()", header, re.DOTALL)
    assert len(functions) > 100
    for comment, function in functions:
        since = r"0\.[1-9]\.0" if function in released else r"0\.10\.0"
        assert re.search(rf"Since:[\s*]+{since}", comment), function
