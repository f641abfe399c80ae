"""LICENSE-THIRD-PARTY covers what the library links today. `make notices` regenerates it."""

import re
import subprocess

import pytest

from support.locations import ROOT
from support.plugins.skips import need

NOTICES = (ROOT / "LICENSE-THIRD-PARTY").read_text(encoding="utf-8")
INDEX, *TEXTS = re.split(r"\n=+ Notice \d+ =+\n", NOTICES)
CRATES = set(re.findall(r"^Crate (\S+) (\S+):", INDEX, re.MULTILINE))
STALE = "LICENSE-THIRD-PARTY is out of date; run `make notices`"


def notices_of(title):
    entry = INDEX.partition(f"\n\n{title}")[2].partition("\n\n")[0]
    return "".join(TEXTS[int(number) - 1] for number in re.findall(r": notice (\d+)", entry))


def test_every_crate_that_a_released_platform_links_has_a_notice():
    need("cargo")
    targets = [f"--target={target}" for target in (ROOT / "packaging/targets.txt").read_text().split()]
    command = "cargo tree --locked --package=raftify-capi --edges=normal,no-proc-macro --prefix=none --color=never"
    tree = subprocess.check_output([*command.split(), *targets], cwd=ROOT, text=True)
    # Our own crates are followed by their path.
    linked = set(re.findall(r"^(\S+) v(\S+)(?: \([^/].*)?$", tree, re.MULTILINE))

    assert "raft" in dict(linked)
    assert [name for name, version in linked if not notices_of(f"Crate {name} {version}:")] == [], STALE


def test_every_listed_crate_is_a_locked_one_of_a_third_party():
    locked = re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource', (ROOT / "Cargo.lock").read_text())
    assert CRATES
    assert CRATES - set(locked) == set(), STALE


def test_the_standard_library_is_that_of_releases():
    pinned = re.search(r"RELEASE_RUST := (.*)", (ROOT / "tools/make/package.mk").read_text())[1]
    assert "The Rust Project Developers" in notices_of(f"Rust {pinned},"), STALE


def test_the_saved_licences_are_included():
    included = [text.split() for text in TEXTS]
    for file in ROOT.glob("packaging/licenses/*.txt"):
        assert file.read_text(encoding="utf-8").split() in included, STALE


@pytest.mark.parametrize(
    ("title", "phrase"),
    [
        ("Crate lmdb-master-sys ", "The OpenLDAP Public License"),
        ("Crate lmdb-master-sys ", "Martin Hedenfalk"),
        ("Crate libsqlite3-sys ", "The author disclaims copyright"),
        ("Crate ring ", "BoringSSL"),
        ("Crate ring ", "fiat-crypto"),
        ("Crate regex-syntax ", "Unicode, Inc."),
        ("miniz_oxide, in Rust's", "Frommi"),
    ],
)
def test_bundled_code_has_its_own_notice(title, phrase):
    assert phrase in notices_of(title)


def test_the_layout_of_the_c_archives_has_the_notices(tmp_path):
    library = tmp_path / "libraftify_capi.so"
    library.touch()
    subprocess.run([ROOT / "packaging/lay_out.sh", tmp_path, library], check=True)
    assert (tmp_path / "share/doc/raftify/LICENSE-THIRD-PARTY").read_text(encoding="utf-8") == NOTICES
