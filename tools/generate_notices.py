"""Writes LICENSE-THIRD-PARTY, the licence notices that ship with the library. `make notices` runs it.

cargo-bundle-licenses finds the crates of all platforms, and the texts of their declared licences.
This adds what it does not look for: the notices of bundled code and of the Rust toolchain.
"""

import html
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parents[1]
SAVED_LICENSES = ROOT / "packaging" / "licenses"

LICENSE_FILE = re.compile(r"(un)?licen[sc]e|copying|copyright|notice", re.IGNORECASE)
#: The saved licence of each crate that has no licence file, and does not offer Apache 2.0.
MISSING_LICENSES = {"heed": "heed.txt", "heed-traits": "heed.txt", "heed-types": "heed.txt"}
#: The C files with a notice that is in no licence file.
NOTICES_IN_COMMENTS = {
    "libsqlite3-sys": "sqlite3/sqlite3.h",
    "lmdb-master-sys": "lmdb/libraries/liblmdb/mdb.c",
}
RUNTIME_LIBRARIES = ["compiler-builtins", "libm", "libunwind", "zig"]

INTRODUCTION = """\
Third-party notices for libraftify_capi

The library is built from the components below. Some are used only on certain platforms, or only
during the build. Each refers to its notices by number, and their texts follow the list.

`make notices` generates this file. Do not edit it."""


class Component(NamedTuple):
    title: str
    #: Each notice, by the name of its licence or file.
    texts: dict[str, str]


def output(*command: str, **variables: str) -> str:
    environment = os.environ | variables
    done = subprocess.run(command, cwd=ROOT / "capi", env=environment, stdout=subprocess.PIPE, encoding="utf-8")
    if done.returncode:
        raise SystemExit(f"`{' '.join(command)}` failed; fix what it reports above")
    return done.stdout.strip()


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8")


def crates() -> Iterator[Component]:
    # This also downloads the crates, so that the tool can run offline.
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1"))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    bundle = output("cargo-bundle-licenses", "--format=json", CARGO_NET_OFFLINE="true", RUST_LOG="error")

    for crate in json.loads(bundle)["third_party_libraries"]:
        package = packages[crate["package_name"], crate["package_version"]]
        if package["source"] is None:  # one of our own
            continue

        found = {one["license"]: one["text"] for one in crate["licenses"] if one["text"] != "NOT FOUND"}
        texts = found or missing_license(package)
        others = {file: text for file, text in notice_files(package).items() if text not in texts.values()}
        yield Component("Crate {name} {version}: {license}".format_map(package), texts | others)


def notice_files(package: dict[str, Any]) -> dict[str, str]:
    """Returns the notices in all of a crate's folders, including its bundled code."""
    folder = Path(package["manifest_path"]).parent
    files = [file for file in sorted(folder.rglob("*")) if LICENSE_FILE.match(file.name) and file.is_file()]
    texts = {str(file.relative_to(folder)): read(file) for file in files}

    if source := NOTICES_IN_COMMENTS.get(package["name"]):
        comments = re.findall(r"/\*.*?\*/", read(folder / source), re.DOTALL)
        texts[source] = next(comment for comment in comments if "copyright" in comment.lower())
    return texts


def missing_license(package: dict[str, Any]) -> dict[str, str]:
    if saved := MISSING_LICENSES.get(package["name"]):
        return {"LICENSE": read(SAVED_LICENSES / saved)}
    # Unlike most licences, this one names no copyright holder.
    if "Apache-2.0" in re.split(r" OR |/", package["license"]):
        authors = {"Authors": "\n".join(package["authors"])} if package["authors"] else {}
        return authors | {"Apache-2.0": read(ROOT / "LICENSE-APACHE")}
    raise SystemExit(
        f"the crate {package['name']} has no licence file; save the one from its repository in "
        f"{SAVED_LICENSES}, and add it to MISSING_LICENSES in {__file__}"
    )


def standard_library(rust_docs: Path) -> Component:
    page = read(rust_docs / "COPYRIGHT-library.html")
    section = page.partition("In-tree files</h2>")[2].partition("<h2")[0]
    lines = html.unescape(re.sub(r"<[^>]*>", "", section)).splitlines()
    texts = {"COPYRIGHT": "\n".join(line.strip() for line in lines if line.strip())}

    for name in ("Apache-2.0", "Unicode-3.0"):
        texts[name] = read(rust_docs / "licenses" / f"{name}.txt")
    version = output("rustc", "--version").split()[1]
    return Component(f"Rust {version}, the standard library", texts)


def standard_library_crates(rust_docs: Path) -> Iterator[Component]:
    """Reads the notices of the whole toolchain, because the library's page omits the crates for backtraces."""
    libraries = Path(output("rustc", "--print=target-libdir"))
    entries = re.findall(r"<h3>\S+ (\S+?)-\d+\.(.*?)(?=<h3>|\Z)", read(rust_docs / "COPYRIGHT.html"), re.DOTALL)

    for name, entry in dict(entries).items():  # the last version of each
        if any(libraries.glob(f"lib{name.replace('-', '_')}-*.rlib")):
            files = re.findall(r"<summary><code>(.*?)</code>.*?<pre>(.*?)</pre>", entry, re.DOTALL)
            texts = {file: html.unescape(text) for file, text in files}
            yield Component(f"{name}, in Rust's standard library", texts)


def runtime_libraries() -> Iterator[Component]:
    for name in RUNTIME_LIBRARIES:
        yield Component(f"{name}, a compiler's runtime code", {"LICENSE": read(SAVED_LICENSES / f"{name}.txt")})


def render(components: list[Component]) -> str:
    """Lists the components, and then each text once, ignoring differences in whitespace."""
    index = [INTRODUCTION]
    notices = []
    numbers: dict[tuple[str, ...], int] = {}

    for component in components:
        index += ["", component.title]
        for file, text in component.texts.items():
            words = tuple(text.split())
            if words not in numbers:
                numbers[words] = len(numbers) + 1
                notices += ["", f"======== Notice {numbers[words]} ========", ""]
                notices += [line.rstrip() for line in text.rstrip().lstrip("\n").splitlines()]
            index.append(f"    {file}: notice {numbers[words]}")
    return "\n".join([*index, *notices, ""])


def main() -> None:
    rust_docs = Path(output("rustc", "--print=sysroot"), "share", "doc", "rust")
    components = [
        *crates(),
        standard_library(rust_docs),
        *standard_library_crates(rust_docs),
        *runtime_libraries(),
    ]
    (ROOT / "LICENSE-THIRD-PARTY").write_text(render(components), encoding="utf-8")


if __name__ == "__main__":
    main()
