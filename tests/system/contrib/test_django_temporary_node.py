"""The node that Django's tests start gets SIGTERM twice when it is stopped: from its parent, and from itself."""

from pathlib import Path

from raftify_ffi.contrib.django._temporary_node import TemporaryNode, free_address, secret_file_of

LATE_SIGNAL = """
import signal, sys

def on_event(event, arguments):
    if event == "shutil.rmtree" and str(arguments[0]).rpartition("/")[2].startswith("raftify-django-"):
        signal.raise_signal(signal.SIGTERM)

sys.addaudithook(on_event)

def on_connect(connection): ...
"""


def test_a_late_signal_does_not_keep_the_node_from_deleting_its_data(tmp_path, monkeypatch):
    (tmp_path / "late_signal.py").write_text(LATE_SIGNAL)
    monkeypatch.syspath_prepend(tmp_path)
    addr = free_address()
    directory = Path(secret_file_of(addr)).parent

    node = TemporaryNode(addr, "late_signal:on_connect")
    existed = directory.exists()
    node.stop()
    assert existed and not directory.exists()
