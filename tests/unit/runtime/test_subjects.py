# SPDX-License-Identifier: GPL-3.0-or-later
"""The declarations of the product's subjects, and how little a new subject needs."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections import Counter

import pytest

from ctdbpy.runtime import subjects
from ctdbpy.runtime.declarations import Action, Job, Service
from tests.unit.daemon.conftest import Daemon, own_network, wait_until
from tests.unit.runtime.stand import LIMIT_S, ROOT

TOY = {
    "servers/toy/__init__.py": "",
    "servers/toy/subject.py": """
from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

(bell,) = lazy_import("ctdbpy.servers.toy", "bell")

TOY_SERVICE = Service("toy", lambda: bell.run, node_events=("catchup",))
RING = Job("ring", lambda: bell.ring, timeout_s=60)
LISTEN = Action("toy.listen", lambda: bell.listen)
""",
    "servers/toy/bell.py": """
from ctdbpy.runtime import jobs
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.toy.subject import RING

_SOUND = StateFile("toy", str)

def run(node, event):
    jobs.trigger(node, RING, event.name)

def ring(node, cause):
    _SOUND.write(node, f"ding for {cause}")

def listen(node):
    return _SOUND.read(node) or "silence"
""",
    "admin/commands/toy.py": """
from ctdbpy.admin.commands.answers import Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.nodes import Cluster
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.servers.toy.subject import LISTEN

@command("Toy", Role.VIEW)
def listen(cluster: Cluster) -> Done:
    '''Say what the bell has done.'''
    return Done(run_on_node(cluster.connection, 0, LISTEN))
""",
}
#: The only lines that the toy adds to an existing file.
TOY_COMMAND_LINES = ("from ctdbpy.admin.commands import toy", "derive(risk, toy.listen)")


@pytest.mark.parametrize("kind", [Service, Job, Action])
def test_names_are_unique_and_each_declaration_finds_its_code(kind):
    declared = list(subjects.declared(kind))
    assert [name for name, count in Counter(each.name for each in declared).items() if count > 1] == []
    assert all(callable(each.handler() if kind is Service else each.function()) for each in declared)


def test_scripts_run_only_declared_services_and_00_ctdb_passes_on_all_node_events():
    services = list(subjects.declared(Service))
    scripts = "".join(path.read_text() for path in (ROOT / "eventscripts").glob("*.script"))
    assert set(re.findall(r"run_service (\w+)", scripts)) <= {each.name for each in services}
    cases = re.findall(r"^ +([\w |]+)\)[^;]*run_service node", scripts, re.MULTILINE)
    assert set(re.findall(r"\w+", " ".join(cases))) == {
        name for each in services for name in each.node_events
    }


def test_the_declarations_load_no_code_of_a_subject():
    program = "import sys, ctdbpy.runtime.subjects as s; list(s.declared(object)); print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=LIMIT_S).split()
    packages = {name.removesuffix(".subject") for name in loaded if name.endswith(".subject")}
    packages.remove("ctdbpy.runtime")
    code = [name for name in loaded if name.rpartition(".")[0] in packages and not name.endswith(".subject")]
    assert len(packages) > 10 and code == []


def test_a_new_subject_needs_one_folder_one_command_module_and_two_lines(tmp_path):
    package = tmp_path / "ctdbpy"
    shutil.copytree(ROOT / "ctdbpy", package, ignore=shutil.ignore_patterns("lab", "sim"))
    (package / "servers/toy").mkdir()
    for name, text in TOY.items():
        (package / name).write_text(text)
    with (package / "cli/ctdbctl/risk.py").open("a") as group:
        print(*TOY_COMMAND_LINES, sep="\n", file=group)

    net, port = own_network()
    daemon = Daemon(tmp_path / "n", [f"{net}.1"], 0, port)
    shutil.copy(ROOT / "eventscripts/functions", daemon.base)
    environ = {
        "PYTHONPATH": str(tmp_path),
        "CTDBPY_PYTHON": sys.executable,
        "CTDB_TEST_MODE": "1",
        "CTDB_BASE": str(daemon.base),
    }

    def run(*argv):
        return subprocess.check_output(argv, env=os.environ | environ, text=True, timeout=LIMIT_S).strip()

    def listen():
        return run(sys.executable, "-P", "-m", "ctdbpy.cli", "risk", "listen")

    with daemon.spawn(program=("-P", "-m", "ctdbpy.daemon"), **environ) as process:
        try:
            daemon.wait_serving()
            assert listen() == "silence"
            run(ROOT / "eventscripts/00.ctdb.script", "catchup")
            wait_until(lambda: listen() == "ding for catchup", "the job has run")
        finally:
            process.terminate()


def test_a_running_process_finds_its_services_after_another_release_was_installed(monkeypatch, tmp_path):
    samba = subjects.find(Service, "samba")
    monkeypatch.setattr("ctdbpy.__path__", [str(tmp_path)])
    assert subjects.find(Service, "samba") is samba
