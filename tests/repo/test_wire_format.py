"""docs/internals/raftify.proto matches what the Rust code sends and stores: the same messages, fields,
numbers and types."""

import re
from functools import cache
from pathlib import Path

import pytest

from support.locations import ROOT

HERE = ROOT
PROTO = HERE / "docs" / "internals" / "raftify.proto"

#: The fields of a message by number: (label or oneof, type, name). The values of an enum by number: ("", "", name).
Fields = dict[int, tuple[str, str, str]]

ITEM = re.compile(
    r"#\[derive\([^)]*\b(Message|Oneof|Enumeration)\b[^)]*\)\]\s*(?:#\[[^\]]*\]\s*)*"
    r"(?:pub(?:\([^)]*\))? )?(?:struct|enum) (\w+) \{\n(.*?)\n\}",
    re.DOTALL,
)
FIELD = re.compile(r"#\[prost\(([^\]]*)\)\]\s*(?:pub(?:\([^)]*\))? )?(\w+)(?:: |\()(.*?)\)?,\n")


def snake(name: str) -> str:
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()


def sources() -> list[Path]:
    """Returns the Rust files of the engine that hold messages, but not those of tests."""
    files = [*(HERE / "engine/core/src").rglob("*.rs"), *(HERE / "engine/src").rglob("*.rs")]
    return [path for path in sorted(files) if not path.name.endswith(("tests.rs", "fuzzing.rs"))]


def attributes(text: str) -> dict[str, str]:
    """Returns `message, optional, tag = "3"` as {"message": "", "optional": "", "tag": "3"}."""
    return dict(re.findall(r'(\w+)(?: = "([^"]*)")?', text))


def type_of(attribute: dict[str, str], rust: str) -> tuple[str, str]:
    """Returns label and type in the words of a .proto file."""
    if "btree_map" in attribute:
        return "", f"map<{attribute['btree_map']}>"
    label = "repeated" if "repeated" in attribute else ""
    if "enumeration" in attribute:
        return label, attribute["enumeration"]
    if "message" in attribute:
        names = re.findall(r"\w+", rust)
        return label, names[-1] if names else "google.protobuf.Empty"
    return label or ("optional" if "optional" in attribute else ""), next(iter(attribute))


def rust_messages(text: str) -> dict[str, Fields]:
    """Returns the messages and enums of Rust source text. Each oneof is part of the message that
    has it."""
    text = re.sub(r"^\s*//.*\n", "", text.split("#[cfg(test)]\nmod tests {")[0], flags=re.MULTILINE)
    items = {name: (kind, body + "\n") for kind, name, body in ITEM.findall(text)}
    found: dict[str, Fields] = {}
    for name, (kind, body) in items.items():
        if kind == "Enumeration":
            prefix = snake(name).upper()
            values = re.findall(r"(\w+) = (\d+),", body)
            found[name] = {int(number): ("", "", f"{prefix}_{snake(value).upper()}") for value, number in values}
        elif kind == "Message":
            fields = found.setdefault(name, {})
            for attribute_text, field, rust in FIELD.findall(body):
                attribute = attributes(attribute_text)
                if "oneof" not in attribute:
                    fields[int(attribute["tag"])] = (*type_of(attribute, rust), field)
                    continue
                variants = [(attributes(a), v, r) for a, v, r in FIELD.findall(items[attribute["oneof"]][1])]
                assert [v[0]["tag"] for v in variants] == attribute["tags"].split(", "), f"{name}.{field}"
                for variant, variant_name, rust in variants:
                    fields[int(variant["tag"])] = (f"oneof {field}", type_of(variant, rust)[1], snake(variant_name))
    return found


def proto_messages(text: str) -> dict[str, Fields]:
    """Returns the messages and enums of the text of a .proto file."""
    text = re.sub(r"//.*", "", text)
    found: dict[str, Fields] = {}
    for kind, name, body in re.findall(r"^(message|enum) (\w+) \{(.*?)^\}", text, re.DOTALL | re.MULTILINE):
        fields = found.setdefault(name, {})
        within = ""
        for line in filter(None, map(str.strip, body.splitlines())):
            if opened := re.fullmatch(r"oneof (\w+) \{", line):
                within = f"oneof {opened[1]}"
            elif line == "}":
                within = ""
            elif kind == "enum":
                value = re.fullmatch(r"(\w+) = (\d+);", line)
                assert value, line
                fields[int(value[2])] = ("", "", value[1])
            else:
                field = re.fullmatch(r"(?:(repeated|optional) )?(map<\w+, \w+>|[\w.]+) (\w+) = (\d+);", line)
                assert field, line
                assert int(field[4]) not in fields, f"{name}: {field[4]} twice"
                fields[int(field[4])] = (within or field[1] or "", field[2], field[3])
    return found


@cache
def in_rust() -> dict[str, Fields]:
    found: dict[str, Fields] = {}
    for path in sources():
        for name, fields in rust_messages(path.read_text()).items():
            assert name not in found, f"two messages are called {name}; the second is in {path}"
            found[name] = fields
    return found


def test_the_proto_file_has_the_messages_of_the_code() -> None:
    assert sorted(proto_messages(PROTO.read_text())) == sorted(in_rust())


@pytest.mark.parametrize("name", sorted(in_rust()))
def test_a_message_has_the_same_fields_in_both(name: str) -> None:
    fields = in_rust()[name]
    assert fields, "no field was found in the Rust code"
    assert proto_messages(PROTO.read_text()).get(name) == fields


def test_no_field_in_the_code_is_passed_over() -> None:
    for path in sources():
        text = path.read_text().split("#[cfg(test)]\nmod tests {")[0]
        written = len(re.findall(r"^\s*#\[prost\((?!\s*oneof|skip_debug)", text, re.MULTILINE))
        read = [fields for fields in rust_messages(text).values() if any(kind for _, kind, _ in fields.values())]
        assert sum(map(len, read)) == written, path
