# SPDX-License-Identifier: GPL-3.0-or-later
"""Which alerts fire for the metrics of real nodes, according to Prometheus' promtool."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
LIMIT_S = 90


class Monitoring:
    """Starts an exporter on each node, and evaluates the rules."""

    def __init__(self, lab, directory):
        self.lab, self.directory = lab, directory
        self.off = set()
        for host in lab.nodes:
            argv = [sys.executable, "-P", "-m", "ctdbpy.api.exporter"]
            lab.spawn(host, argv, directory / f"{host}.log", env={"PYTHONPATH": str(ROOT)})
        for host in lab.nodes:
            lab.wait_for(host, "ss -Hltn sport = 9385 | grep .")
        self.at_first = self.scrape()

    def power_off(self, host):
        self.lab.power_off(host)
        self.off.add(host)

    def scrape(self):
        series = {}
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for host in self.lab.nodes:
            target = f'instance="{host}",job="ctdbpy"'
            series[f"up{{{target}}}"] = int(host not in self.off)
            if host not in self.off:
                with (
                    self.lab.network(host),
                    opener.open("http://127.0.0.1:9385/metrics", timeout=LIMIT_S) as answer,
                ):
                    text = answer.read().decode()
                for name, labels, value in re.findall(
                    r"^(ctdbpy_\w+)(?:\{(.*)\})? (\S+)$", text, re.MULTILINE
                ):
                    series[f"{name}{{{target},{labels}}}"] = f"{float(value):f}"
        return series

    def alerts(self):
        """What fires if the metrics stay as they are for 20 minutes. Critical alerts end with "!"."""
        now = self.scrape()
        series = [
            {
                "series": name,
                "values": f"{self.at_first.get(name, '_')} "
                + (f"{now[name]}+0x20" if name in now else "stale"),
            }
            for name in {*now, *self.at_first}
        ]
        query = {"expr": 'ALERTS{alertstate="firing"}', "eval_time": "20m", "exp_samples": []}
        test = {
            "rule_files": [str(ROOT / "etc/prometheus/ctdbpy.rules.yml")],
            "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [query]}],
        }
        (file := self.directory / "test.yml").write_text(json.dumps(test))
        done = subprocess.run(
            ["promtool", "test", "rules", file], capture_output=True, text=True, check=False
        )
        found = set()
        for text in re.findall(r"alertname=[^}]*", done.stdout + done.stderr):
            labels = dict(re.findall(r'(\w+)="(.*?)"', text))
            subject = labels.get("node") or labels.get("instance") or labels.get("cause", "")
            name = f"{labels['alertname'].removeprefix('Ctdbpy')} {subject}".strip()
            found.add(name + "!" * (labels["severity"] == "critical"))
        assert found or done.returncode == 0, done.stdout + done.stderr
        return found

    def wait(self, host, command, pattern):
        said = ""

        def matches():
            nonlocal said
            said = self.lab.run(host, ["ctdbctl", *command.split()], timeout_s=LIMIT_S, check=False).stdout
            said = re.sub(r"(node \d) \(n\d\)", r"\1", said)  # The patterns leave the names out.
            return re.search(pattern, said, re.DOTALL) is not None

        try:
            wait_until(f"'{command}' says {pattern}", matches, timeout_s=LIMIT_S, pause_s=1)
        finally:
            print(said)
        return said


def test_only_an_outage_is_critical_and_planned_maintenance_fires_nothing(tmp_path):
    # The second path would hide the cut.
    with Bed(3, [], init_options=["--no-second-path"]) as bed:
        lab = bed.lab
        monitoring = Monitoring(lab, tmp_path)
        address = re.search(
            r"node 2 has (\S+)", monitoring.wait("n0", "status", r"^OK.*(node \d has \S+\n){3}")
        )[1]
        assert monitoring.alerts() == set()

        lab.cut("n2", "private")
        said = monitoring.wait(
            "n2", "status", "^ERROR: node 2 does not serve, and cannot tell whether nodes 0, 1 do"
        )
        assert "repair: check the cable and the switch port of priv0 on node 2" in said
        monitoring.wait("n0", "status", r"^WARNING: node 2 cannot be reached: [^\n]*\(for \d+ s\)")
        monitoring.wait("n0", f"why {address}", "node 2(, which)? is disconnected")
        assert monitoring.alerts() == {"NodeCutOff n2", "NodeNotWell 2"}
        lab.mend("n2")
        monitoring.wait("n0", "status", "^OK")

        # Only node 1 has this address.
        lab.shell("n1", "ctdb addip 10.78.0.210/24 pub0; ctdbctl node disable --yes")
        monitoring.wait(
            "n0", "status --check", "^ERROR: 10.78.0.210 is served by no node: node 1 is disabled"
        )
        assert monitoring.alerts() == {"AddressUnserved!", "NodeNotWell 1"}
        lab.shell("n1", "ctdb delip 10.78.0.210; ctdbctl node enable")
        monitoring.wait("n0", "status", "^OK")

        lab.shell("n0", "ctdbctl node drain 2 --yes --wait --reason 'new disk'")
        for host in ("n0", "n2"):
            monitoring.wait(
                host, "status", "^OK: 2 nodes serve.*node 2 is in planned maintenance by .*: new disk"
            )
        assert monitoring.alerts() == set()
        lab.shell("n2", "ctdbctl status --allow-maintenance; ! ctdbctl status --check")
        assert not any(float(value) for name, value in monitoring.scrape().items() if "ctdbpy_health" in name)
        monitoring.power_off("n2")
        monitoring.wait("n0", "status", "^OK: 2 nodes serve.*DISCONNECTED")
        assert monitoring.alerts() == set()

        monitoring.power_off("n1")
        monitoring.wait("n0", "status", "^ERROR")
        assert {each for each in monitoring.alerts() if "!" in each} == {"NoService!"}
        monitoring.power_off("n0")
        assert "NoService!" in monitoring.alerts()


def test_a_filling_disk_and_a_hung_script_reach_verdict_metrics_and_alerts(tmp_path):
    # Each step waits for a health check.
    bed = Bed(1, ["smb"], tunables={"MonitorInterval": 4})
    with bed.lab as lab:
        lab.power_off("n0")
        lab.limit_disk("n0", 100)
        lab.power_on("n0")
        bed.start()
        monitoring = Monitoring(lab, tmp_path)

        def free_bytes(kind):
            return [
                float(value)
                for name, value in monitoring.scrape().items()
                if re.match(f'ctdbpy_free_bytes.*kind="{kind}"', name)
            ]

        wait_until("the share is measured", lambda: free_bytes("share"), timeout_s=2 * LIMIT_S, pause_s=2)
        lab.shell("n0", f"fallocate -l {int(free_bytes('databases')[0]) - (6 << 20)} /var/lib/ctdb/big")
        monitoring.wait(
            "n0", "status --check", "^WARNING: .*'/var/lib/ctdb.* 90 % or more.*repair: free some space"
        )
        assert monitoring.alerts() == {"Trouble 0"}
        lab.shell("n0", "! cat /dev/zero >>/var/lib/ctdb/big")
        monitoring.wait("n0", "status --check", "^ERROR: node 0: the databases in .* is full")
        assert "ClientsCannotWork storage!" in monitoring.alerts()
        lab.shell("n0", "rm /var/lib/ctdb/big")
        monitoring.wait("n0", "status --check", "^OK")

        script = lab.path("n0", "/etc/ctdb/events/legacy/60.own.script")
        script.write_text('#!/bin/sh\nwhile [ "$1" = monitor ] && [ -e "$0" ]; do sleep 1; done\n')
        script.chmod(0o755)
        monitoring.wait("n0", "status --check", "^WARNING: node 0: 60.own: its check hangs")
        script.unlink()
        monitoring.wait("n0", "status --check", "^OK")
