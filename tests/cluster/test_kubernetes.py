# SPDX-License-Identifier: GPL-3.0-or-later
"""The example for Kubernetes makes a cluster: a host of a lab runs the containers of one pod, by sambacc."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from tests.cluster.deployments import ROOT, SAMBA_CONTAINER

EXAMPLE: Final = ROOT / "etc/kubernetes"
LIMIT_S: Final = 40.0
#: Names that a reader has to write, and those of the lab.
OWN_WORDS: Final = {"192.0.2.1": "10.78.0.20", "eth0": "pub0"}
#: The package has these programs there (packaging/build). A lab has those of Debian.
PROGRAMS: Final = {
    "/usr/sbin/ctdbd": "ctdbpy.daemon.ctdbd:main",
    "/usr/bin/ltdbtool": "ctdbpy.cli.compat.ltdbtool:main",
    "/usr/bin/ctdb": "ctdbpy.cli.compat.ctdb.program:start",
}


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=3, clients=1) as built:
        yield built


def manifest() -> dict[str, dict[str, Any]]:
    """The objects of the example by kind; of several, the last one."""
    text = (EXAMPLE / "nas.yaml").read_text(encoding="utf-8")
    for theirs, ours in OWN_WORDS.items():
        text = text.replace(theirs, ours)
    return {each["kind"]: each for each in yaml.safe_load_all(text)}


class Pod:
    """A pod of the example on a host of the lab: the part of the kubelet that the example needs."""

    def __init__(self, lab: Lab, number: int, objects: dict[str, dict[str, Any]]) -> None:
        self.host = lab.nodes[number]
        self._lab = lab
        self._spec = objects["StatefulSet"]["spec"]["template"]["spec"]
        self._fields = {"metadata.name": f"nas-{number}", "status.podIP": lab.address(self.host, "private")}
        places = {each["name"]: self._source(each, objects) for each in self._spec["volumes"]}
        places["node"] = "/var/log/volume"
        for mount in self._spec["containers"][0]["volumeMounts"]:
            source, target = f"{places[mount['name']]}/{mount.get('subPath', '')}", mount["mountPath"]
            self.run(f"mkdir -p {source} {target} && mount --bind {source} {target}")
        [smb_conf] = re.findall(
            r"printf '(.*)' >/etc/samba/smb.conf", (EXAMPLE / "Containerfile").read_text()
        )
        lab.path(self.host, "/etc/samba/smb.conf").write_text(smb_conf.replace("\\n", "\n"))
        self.run(
            f"mkdir -p /etc/lab/share/events/legacy && cp {ROOT}/eventscripts/functions /etc/lab/share && "
            f"cp {ROOT}/eventscripts/*.script /etc/lab/share/events/legacy && "
            "mount --bind /etc/lab/share /usr/share/ctdb"
        )
        for program, entry in PROGRAMS.items():
            module, _colon, function = entry.partition(":")
            code = f"import sys; from {module} import {function}; sys.exit({function}())"
            tool = lab.path(self.host, f"/etc/lab/{Path(program).name}")
            tool.write_text(
                f"#!/bin/sh\nexport PYTHONPATH={ROOT} CTDBPY_PYTHON={sys.executable}\n"
                f"exec {sys.executable} -c '{code}' \"$@\"\n"
            )
            tool.chmod(0o755)
            self.run(f"mount --bind /etc/lab/{tool.name} {program}")

    def _source(self, volume: dict[str, Any], objects: dict[str, dict[str, Any]]) -> str:
        match volume:
            case {"persistentVolumeClaim": {"claimName": name}}:
                return f"/cluster/{name}"
            case {"secret": {"secretName": "nas-config"}}:
                directory = self._lab.path(self.host, "/etc/volumes-config")
                directory.mkdir(exist_ok=True)
                for name, text in objects["Secret"]["stringData"].items():
                    (directory / name).write_text(text)
                return "/etc/volumes-config"
            case {"secret": {"defaultMode": mode}}:
                directory = self._lab.path(self.host, "/etc/volumes-key")
                directory.mkdir(exist_ok=True)
                (directory / "cluster.key").unlink(missing_ok=True)
                (directory / "cluster.key").write_text(f"0000aaaa {'5a' * 32}\n")
                (directory / "cluster.key").chmod(mode)
                return "/etc/volumes-key"
            case _:
                return f"/tmp/volumes/{volume['name']}"

    def run(self, line: str) -> str:
        return self._lab.run(self.host, ["sh", "-c", line], timeout_s=LIMIT_S).stdout

    def command(self, container: dict[str, Any]) -> tuple[list[str], dict[str, str]]:
        """The command line and the environment of a container."""
        environment = {
            each["name"]: each.get("value") or self._fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in container["env"]
        }
        for words in re.findall(r"^ENV (.*)", (EXAMPLE / "Containerfile").read_text(), re.MULTILINE):
            environment |= dict(word.split("=", 1) for word in shlex.split(words))
        words = [
            re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], each) for each in container["args"]
        ]
        return [*SAMBA_CONTAINER, *words], environment

    def start(self) -> None:
        """Run all containers; those of the beginning one after the other."""
        lines = []
        for container in self._spec["initContainers"]:
            argv, environment = self.command(container)
            lines.append(
                shlex.join(["env", *(f"{name}={value}" for name, value in environment.items()), *argv])
            )
        for container in self._spec["containers"]:
            argv, environment = self.command(container)
            line = shlex.join(["env", *(f"{name}={value}" for name, value in environment.items()), *argv])
            lines.append(f"{line} >/var/log/pod-{container['name']} 2>&1 &")
        self._lab.spawn(
            self.host, ["sh", "-ec", "\n".join([*lines, "wait"])], self._lab.path(self.host, "/var/log/pod")
        )

    def is_ready(self) -> bool:
        probes = [
            each["readinessProbe"]["exec"]["command"]
            for each in self._spec["containers"]
            if "readinessProbe" in each
        ]
        return all(
            self._lab.run(self.host, probe, timeout_s=LIMIT_S, check=False).returncode == 0
            for probe in probes
        )

    def log(self) -> str:
        """What the containers have said."""
        files = sorted(self._lab.path(self.host, "/var/log").glob("pod*"))
        return "\n".join(f"-- {file.name}\n{file.read_text()[-3000:]}" for file in files)


def serve(lab: Lab) -> None:
    """Start the pods as Kubernetes does it, and wait until a client sees the share at each address."""
    objects = manifest()
    pods: list[Pod] = []
    try:
        for number in range(len(lab.nodes)):
            pods.append(Pod(lab, number, objects))
            pods[-1].start()
            what = f"the pod on {lab.nodes[number]} is ready"
            wait_until(what, pods[-1].is_ready, timeout_s=LIMIT_S, pause_s=0.5)
        for address in ("10.78.0.201", "10.78.0.202", "10.78.0.203"):
            ask = ["smbclient", f"//{address}/docs", "-U", "clerk%secret", "-c", "ls"]
            wait_until(
                f"a client sees the share at {address}",
                lambda ask=ask: lab.run("c0", ask, timeout_s=LIMIT_S, check=False).returncode == 0,  # type: ignore[misc]
                timeout_s=LIMIT_S,
                pause_s=0.5,
            )
        status = ["ctdbctl", "status", "--check"]
        wait_until(
            "all nodes serve",
            lambda: (
                "3 nodes serve, and 3 public addresses"
                in lab.run("n0", status, timeout_s=LIMIT_S, check=False).stdout
            ),
            timeout_s=LIMIT_S,
            pause_s=0.5,
        )
    except LabError as error:
        raise LabError("\n".join([str(error), *(f"== {pod.host}\n{pod.log()}" for pod in pods)])) from None


@pytest.mark.long
def test_the_example_for_kubernetes_serves_its_share_also_after_a_power_failure(lab: Lab) -> None:
    serve(lab)
    for host in lab.nodes:
        lab.power_off(host)
    for host in lab.nodes:
        lab.power_on(host)
    serve(lab)
