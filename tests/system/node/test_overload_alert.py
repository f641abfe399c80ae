"""The alert for overload, as the manual gives it."""

import json
import re
import subprocess
from pathlib import Path

from support.locations import ROOT
from support.plugins import skips


def test_the_alert_fires_for_lasting_overload_but_not_for_a_spike(tmp_path: Path) -> None:
    skips.need("promtool")
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    (rules,) = re.findall(r"save alerts.yml -->\n```yaml\n(.*?)```", page, re.DOTALL)
    values = {
        'raftify_sustained_overload{job="lasting"}': "0 1 1 1 1",
        'raftify_sustained_overload{job="spike"}': "0 1 0 0 0",
        'raftify_sustained_overload{job="short deadlines"}': "0 0 0 0 0",
        'raftify_overloaded{job="short deadlines"}': "0 1 1 1 1",
    }
    expected = [{"exp_labels": {"job": "lasting"}}]
    case = {
        "interval": "1m",
        "input_series": [{"series": series, "values": samples} for series, samples in values.items()],
        "alert_rule_test": [{"eval_time": "3m", "alertname": "Overloaded", "exp_alerts": expected}],
    }
    (tmp_path / "alerts.yml").write_text(rules)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["alerts.yml"], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, check=True)
