"""The program of docs/guides/raftify-py.md. `compat/test_raftify_py.py` tests the page's migration steps."""

import pytest

from support.running.doc_examples import blocks_of, workspace_in

GUIDE = {block.directive: block.text for block in blocks_of("guides", "raftify-py.md")}


@pytest.mark.parametrize("module", ["raftify_ffi", "raftify_ffi.compat"])
def test_the_program_prints_its_output(tmp_path, module):
    workspace = workspace_in(tmp_path)
    program = GUIDE["save names.py"].replace("from raftify_ffi import", f"from {module} import")
    (tmp_path / "names.py").write_text(workspace.adapt(program))

    done = workspace.run("python names.py")
    assert (done.returncode, done.stdout) == (0, GUIDE["output"]), done.stderr
