# SPDX-License-Identifier: GPL-3.0-or-later
"""An administrator who types commands, reads the answers, and edits no file."""

from __future__ import annotations

import re
import shlex
import time
from collections import Counter
from dataclasses import dataclass
from functools import partial

import yaml

from tests.cluster.lives.hosts import ARBITER, CLUSTER_FILE
from tests.cluster.lives.model import Failure

_PAUSE_S = 2
_USAGE_ERROR = 2
#: Advice that has not helped after so many times is wrong.
_TIMES_MAX = 4
#: With these words a command may refuse what an interrupted run has done. The checkers find out if it has.
_DONE = re.compile(
    r"already|\bexists\b|it is connected|"
    r"no such|there is no (?!program)|is deleted|was removed|cannot find the (user|share)"
)
_NO_PASSWORD = re.compile(r"run 'ctdbctl (user password \w+)'")
_UNCHANGED = "nothing was changed"
#: Advice that is followed as it stands.
_PLAIN = re.compile(r"'ctdbctl (db dismiss|node reload|cluster recover|node resume \w+)'")


@dataclass
class Command:
    host: str
    line: str
    stdin: str = ""


class Administrator:
    """Keeps `cluster`, the model, up to date with what it does. Methods raise `Failure` at a dead end."""

    def __init__(self, hosts, cluster, rng, log, patience_s):
        self._hosts, self._cluster, self._rng, self._log = hosts, cluster, rng, log
        self._patience_s = patience_s
        self.counts = Counter()
        #: For the next command.
        self.interruption = None
        #: The host of the last command that has succeeded, and the right text of cluster.yaml.
        self._last_host, self._text = "", ""
        #: Hosts whose disk is not as on the first day.
        self._used = set()
        #: Nodes whose removal has begun. Advice to remove them leads in a circle.
        self._leaving = set()
        #: The advice that is being followed, the outermost first.
        self._following = []

    # --- commands ---------------------------------------------------------------------------------

    def run(self, line, host=None, stdin="", *, good=(0,)):
        """Repeat a command of `ctdbctl`, with the advice of its refusals, until it succeeds."""
        command = Command(host or self.choose_node(), line, stdin)
        self._insist(command, good)
        self._last_host = command.host

    def _insist(self, command, good):
        is_repeated, followed = False, Counter()
        interruption, self.interruption = self.interruption, None
        if interruption:
            if self._type(command, interruption)[0] in good:
                return
            is_repeated = True
        deadline_s = time.monotonic() + self._patience_s
        while True:
            code, answer = self._type(command)
            if code in good:
                return
            if is_repeated and (found := _NO_PASSWORD.search(answer)):
                command.line = f"{found[1]} --password-file -"
                continue
            if _UNCHANGED not in answer:
                if is_repeated and _DONE.search(answer):
                    return
                # If the first run says so already, no earlier one can have done it.
                is_repeated = is_repeated or not _DONE.search(answer)
            self.counts["refusals"] += 1
            if code == _USAGE_ERROR or "Traceback" in answer:
                raise Failure(f"'ctdbctl {command.line}' does not work: {answer}")
            if self._follow(answer, command, followed):
                deadline_s = time.monotonic() + self._patience_s
            elif time.monotonic() > deadline_s:
                raise Failure(f"dead end: 'ctdbctl {command.line}' is refused: {answer}")
            else:
                time.sleep(_PAUSE_S)

    def consult_status(self, followed):
        """Follow a piece of advice of `ctdbctl status`, if it has any. Returns the status."""
        _code, status = self._type(Command(self.choose_node(), "status --check"))
        self._follow(status, None, followed)
        return status

    def choose_node(self, other_than=""):
        candidates = [host for host in self._cluster.voters_up if host != other_than]
        informed = [host for host in candidates if self._is_informed(host)]
        return self._rng.choice(informed or candidates)

    def read_cluster_file(self):
        return yaml.safe_load(self._hosts.lab.path(self.choose_node(), CLUSTER_FILE).read_text())

    def numbers(self):
        """The number of each host that cluster.yaml has."""
        by_address = {each.get("address"): each["number"] for each in self.read_cluster_file()["nodes"]}
        found = {host: by_address.get(self._hosts.private(host)) for host in self._hosts.nodes}
        return {host: number for host, number in found.items() if number is not None}

    # --- hosts ------------------------------------------------------------------------------------

    def power_off(self, *hosts):
        self._log(f"{', '.join(hosts)}: power off")
        for host in hosts:
            self._hosts.lab.power_off(host)
        self._cluster.off.update(hosts)
        self._cluster.update()

    def power_on(self, *hosts):
        self._log(f"{', '.join(hosts)}: power on")
        self._hosts.power_on(*hosts)
        self._cluster.off.difference_update(hosts)
        self._cluster.update()

    def install(self, host):
        """Make a host as new, and power it on."""
        if host in self._used or host in self._cluster.off:
            self._log(f"{host}: reinstalled")
            if host not in self._cluster.off:
                self._hosts.lab.power_off(host)
            self._hosts.wipe(host)
            self._hosts.power_on(host)
        self._used.add(host)
        self._cluster.removed.discard(host)
        if host not in self._cluster.nodes:
            self._cluster.off.discard(host)

    # --- the cluster's nodes ----------------------------------------------------------------------

    def note_change(self):
        """A command has changed cluster.yaml on the nodes that run."""
        self._cluster.update()
        self._text = self._hosts.lab.path(self._last_host, CLUSTER_FILE).read_text()

    def remove_node(self, host, options=""):
        cluster = self._cluster
        self._leaving.add(host)
        self.run(f"node remove {self.numbers()[host]} --yes{options}", self.choose_node(other_than=host))
        self._leaving.remove(host)
        if host not in cluster.lost:
            cluster.removed.add(host)
        cluster.forget(host)
        self.note_change()

    def add_arbiter(self, *, is_new=True):
        if is_new:
            self.install(ARBITER)
        self.run(f"arbiter add {self._hosts.private(ARBITER)} --yes")
        self._cluster.arbiter, self._cluster.prefers_lock = ARBITER, False
        self.note_change()

    def spread_cluster_file(self):
        """Commands that leave a node out advise this for its return."""
        if not all(map(self._is_informed, self._cluster.up)):
            self._apply_cluster_file()

    def _is_informed(self, host):
        return self._hosts.lab.path(host, CLUSTER_FILE).read_text() == self._text

    def _apply_cluster_file(self):
        self.run("config apply --yes")
        self.note_change()

    def _force_quorum(self):
        lost = sorted(self._cluster.lost)
        numbers = self.numbers()
        self.run(f"cluster force-quorum --yes {' '.join(f'--lost {numbers[host]}' for host in lost)}")
        for host in lost:
            self._cluster.forget(host)
        sites = set(self._cluster.nodes.values())
        self._cluster.addresses = {each: at for each, at in self._cluster.addresses.items() if at in sites}
        self.note_change()

    def _remove_address(self, address):
        self.run(f"ip remove {address} --yes")
        del self._cluster.addresses[address]
        self.note_change()

    def _name_arbiter(self, command):
        self.install(ARBITER)
        command.line += f" --arbiter {self._hosts.private(ARBITER)}"
        self._cluster.arbiter = ARBITER

    # --- advice -----------------------------------------------------------------------------------

    def _follow(self, text, command, followed):
        """Follow one piece of advice. Returns False if the text has none that is left to try."""
        found = dict(self._advice(text))
        if command:
            found.update(self._advised_options(text, command))
        names = [name for name in found if followed[name] < _TIMES_MAX]
        if not names:
            return False
        name = self._rng.choice(names)
        self._log(f"advice: {name}")
        followed[name] += 1
        self.counts["pieces of advice followed"] += 1
        if self._following.count(name) >= _TIMES_MAX:
            raise Failure(f"the advice leads in a circle: {', '.join(self._following)}")
        self._following.append(name)
        found[name]()
        self._following.pop()
        return True

    def _advice(self, text):
        """Yield a name and an action for each piece of advice whose condition holds."""
        cluster = self._cluster
        if cluster.resting and re.search(r"\bstart (it|them|ctdbpyd|(a )?nodes?|or delete)\b", text):
            yield "start the nodes", partial(self.power_on, *cluster.resting)
        for host, number in self.numbers().items() if cluster.lost and cluster.must_serve else ():
            found = re.search(rf"'ctdbctl node remove {number}( --skip-unreachable)?'", text)
            if found and host in cluster.lost - self._leaving:
                yield f"remove {host}", partial(self.remove_node, host, found[1] or "")
        if not cluster.arbiter and re.search(r"add an arbiter|ctdbctl arbiter add", text):
            yield "add an arbiter", self.add_arbiter
        if re.search(r"run 'ctdbctl config apply'(?! later| when)", text):
            yield "apply the file", self._apply_cluster_file
        if found := re.search(r"can serve ([\d.]+); remove that first", text):
            yield "remove the address", partial(self._remove_address, found[1])
        if cluster.lost and not cluster.resting and not cluster.must_serve:
            if "ctdbctl cluster force-quorum" in text and not cluster.has_quorum():
                yield "force the quorum", self._force_quorum
            if "ctdbctl db accept-stale" in text:
                yield "accept stale databases", partial(self.run, "db accept-stale --yes")
        for line in _PLAIN.findall(text):
            yield line, partial(self.run, line)

    def _advised_options(self, text, command):
        options = ["--overwrite"]
        if self._cluster.off.intersection(self._cluster.nodes):
            options.append("--skip-unreachable")
        for option in options:
            if option in text and option not in command.line:
                yield option, partial(setattr, command, "line", f"{command.line} {option}")
        if "--arbiter" in text and command.line.startswith("node add") and not self._cluster.arbiter:
            yield "add an arbiter", partial(self._name_arbiter, command)

    # --- typing -----------------------------------------------------------------------------------

    def _type(self, command, interruption=None):
        self._log(f"{command.host}# ctdbctl {command.line}")
        argv = ["ctdbctl", *shlex.split(command.line)]
        code, answer, is_killed = self._hosts.type(command.host, argv, command.stdin, interruption)
        self.counts.update({"commands": 1, "commands killed": int(is_killed)})
        self._log(f"{answer} [{code}]{f' after {interruption.signal.name}' if is_killed else ''}", indent=4)
        return code, answer
