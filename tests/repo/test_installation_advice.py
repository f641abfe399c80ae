"""What errors, the manual and the package's description say about installing is true where it is read."""

import re
import tomllib

import pytest

from support.locations import ROOT
from support.running.doc_examples import blocks, directed

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
DESCRIPTION = ROOT / PYPROJECT["project"]["readme"]

#: Our name with an extra, or as an argument of an installer. Paths and the names of wheels do not match.
BY_NAME = re.compile(
    r"""(?<!/)raftify[_-]ffi\[
    | (pip[3x]?\ install|uv\ add)\ (?!.*--no-index)([^\s`]+\ )*['"]?raftify[_-]ffi(?![\w/-])""",
    re.VERBOSE,
)


@pytest.mark.parametrize(
    ("advice", "by_name"),
    [
        ("pip install 'raftify_ffi[{module}]'", True),
        ("pip install --upgrade raftify-ffi", True),
        ("pip install raftify_ffi-*.whl", False),
        ("pip install '/src/raftify_ffi[s3]'", False),
        ("pip install --no-index --find-links dist raftify_ffi", False),
    ],
)
def test_the_search_tells_a_name_from_a_file(advice, by_name):
    assert bool(BY_NAME.search(advice)) == by_name


def test_nothing_advises_installing_by_the_unpublished_name():
    patterns = ["raftify_ffi/**/*.py", "*.py", "README.md", "docs/**/*.md", "examples/*.md", "examples/*/*.md"]
    files = [file for pattern in patterns for file in ROOT.glob(pattern)]
    assert [file for file in files if BY_NAME.search(file.read_text())] == []


def test_the_description_holds_on_a_package_index():
    text = DESCRIPTION.read_text()
    assert "not on PyPI" not in " ".join(text.split())

    links = re.findall(r'(?:\]\(|^\[.*\]: |href="|src=")(\S+)', text, re.MULTILINE)
    assert [link for link in links if not link.startswith("https://")] == []


def test_the_description_shows_the_tested_program_of_the_readme():
    (tested,) = directed("save counter.py")
    assert [block.text for block in blocks(DESCRIPTION)] == [tested.text]


@pytest.mark.parametrize("page", [DESCRIPTION, ROOT / "docs" / "install.md"], ids=lambda path: path.name)
def test_the_page_names_the_extras(page):
    extras = PYPROJECT["project"]["optional-dependencies"].keys() - {"example", "pydantic"}
    assert [extra for extra in extras if f"`{extra}`" not in page.read_text()] == []
