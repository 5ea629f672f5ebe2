# SPDX-License-Identifier: GPL-3.0-or-later
"""Plays one seed."""

from __future__ import annotations

import shutil
import textwrap
import time
import traceback
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

from ctdbpy.errors import LabError
from ctdbpy.lab.stack import domain
from tests.cluster.lives import steps
from tests.cluster.lives.administrator import Administrator
from tests.cluster.lives.checkers import Checkers
from tests.cluster.lives.hosts import CLIENT, Hosts
from tests.cluster.lives.model import Access, Cluster, Failure
from tests.releases import ROOT, build_release

#: A seed has the set-up at its place in this list. Only a stack has the packages for a domain.
SETUPS = ("majority", "arbiter", "lock", "sites", "domain")
#: What takes longer than this does not happen. CephFS holds a dead node's lock for a minute.
_PATIENCE_S, _STACK_PATIENCE_S = 90, 240
#: The administrator looks at the status when a node has been wrong for this long.
_UNAIDED_S = 15
_PAUSE_S, _STATUS_PAUSE_S = 0.3, 4


@dataclass(frozen=True)
class Options:
    """release: a commit or a directory. only: these steps in this order, instead of drawn ones."""

    steps: int = 15
    setup: str | None = None
    release: str | None = None
    samba: str | None = None
    fs: str = "shared"
    only: tuple[str, ...] = ()

    def tree(self):
        if self.release is None:
            return ROOT
        return (Path(self.release) if Path(self.release).is_dir() else build_release(self.release)).resolve()

    def replay(self, seed):
        words = [f"python -m tests.cluster.lives {seed}"]
        for name, value in vars(self).items():
            if value != getattr(Options, name):
                words.append(f"--{name} {','.join(value) if name == 'only' else value}")
        return " ".join(words)


@dataclass(frozen=True)
class Outcome:
    """failure: "" if the life has passed."""

    failure: str
    counts: Counter
    report: str


def play(seed, options, *, is_verbose=False):
    """Live one life. If it fails, its story and the hosts' logs stay in .dev/lives."""
    setups = SETUPS if options.samba else SETUPS[:-1]
    setup = options.setup or setups[seed % len(setups)]
    title = f"seed {seed} ({setup})"
    directory = ROOT / ".dev/lives" / "-".join(filter(None, (str(seed), setup, options.samba)))
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    hosts = Hosts(options.tree(), options.samba, options.fs, domain=setup == "domain")
    with (directory / "story").open("w", buffering=1) as story, hosts, hosts.lab.network(CLIENT):
        life = Life(seed, setup, hosts, story, is_verbose=is_verbose)
        try:
            life.live(options.only or [None] * options.steps)
        except KeyboardInterrupt:
            hosts.lab.save_logs(directory)
            raise
        except Exception as error:
            failure = str(error) if isinstance(error, Failure | LabError) else traceback.format_exc()
            life.log(f"FAILED: {failure}")
            life.save_evidence(directory)
            lines = [f"{title} FAILED after: {', '.join(life.history)}", failure]
            lines += [f"story and logs: {directory}", f"replay: {options.replay(seed)}"]
            return Outcome(failure, life.counts, "\n  ".join(lines))
    shutil.rmtree(directory)
    return Outcome("", life.counts, f"{title} passed: {', '.join(life.history)}")


class Life:
    """All that steps and checkers share."""

    def __init__(self, seed, setup, hosts, story, *, is_verbose=False):
        self.setup, self.hosts = setup, hosts
        self.has_domain = setup == "domain"
        self.is_on_stack = hosts.lab.layout.image != "/"
        self.cluster, self.access = Cluster(), Access()
        #: The first password of each user that has ever existed.
        self.passwords = {}
        #: For each share that has ever existed, the rights that its files give. No restore changes them.
        self.permissions = {}
        #: The last one.
        self.backup = None
        self.history = []
        self.rng = Random(seed)
        self._seed, self._story, self._is_verbose = seed, story, is_verbose
        self._began_s = time.monotonic()
        self._patience_s = _STACK_PATIENCE_S if self.is_on_stack else _PATIENCE_S
        # How often a command is repeated depends on timing, and must not change what the steps draw.
        self._choices = Random()
        self.admin = Administrator(hosts, self.cluster, self._choices, self.log, self._patience_s)
        self.counts = self.admin.counts

    def live(self, names):
        """Take these steps. None stands for a drawn one."""
        self.live_first_day()
        for name in names:
            self._take(steps.named(name) if name else steps.draw(self))
        self._take(steps.repair_all)

    def live_first_day(self):
        self._begin("first_day")
        steps.create_cluster(self)
        self.checkers = Checkers(self)
        steps.fill_cluster(self)
        self.check()

    def check(self):
        """Raises `Failure` unless the model holds, or comes to hold."""
        cluster, checkers = self.cluster, self.checkers
        if cluster.must_serve:
            self.wait(checkers.service)
            self.admin.spread_cluster_file()
            self.wait(checkers.nodes, with_advice=True)
            # A node that has only just come up makes addresses move.
            self.wait(checkers.service)
        elif not cluster.has_quorum():
            self.wait(checkers.no_service)
        else:
            for address in cluster.served_addresses[:1]:
                if not checkers.write(address):
                    self.wait(lambda address=address: checkers.rights(address))
        checkers.one_brain()

    def wait(self, find_problems, *, with_advice=False):
        """Wait until there are no problems. with_advice: the administrator follows that of the status."""
        began_s, followed, before = time.monotonic(), Counter(), None
        while problems := find_problems():
            if problems != before:
                self.log(f"waiting: {problems[0]}")
            before = problems
            waited_s = time.monotonic() - began_s
            if waited_s > self._patience_s * (1 + followed.total()):
                raise Failure("; ".join(problems[:5]))
            if with_advice and waited_s > _UNAIDED_S:
                self.admin.consult_status(followed)
                time.sleep(_STATUS_PAUSE_S)
            time.sleep(_PAUSE_S)

    def account(self, name):
        """The name of a user or an @group, as commands and clients give it."""
        if not self.has_domain:
            return name
        sign = "@" if name.startswith("@") else ""
        return f"{sign}{domain.WORKGROUP}\\{name.removeprefix('@')}"

    def log(self, text, indent=2):
        lines = textwrap.indent(text, " " * (7 + indent))
        line = f"{time.monotonic() - self._began_s:6.1f}{lines[6:]}"
        print(line, file=self._story)
        if self._is_verbose:
            print(line, flush=True)

    def save_evidence(self, directory):
        lab = self.hosts.lab
        for host in self.hosts.nodes:
            if host not in self.cluster.off:
                script = "cat /etc/ctdbpy/cluster.yaml && timeout 20 ctdbctl status; journalctl -n 300"
                done = lab.run(host, ["sh", "-c", f"exec 2>&1; {script}"], timeout_s=60, check=False)
                (directory / f"{host}.txt").write_text(done.stdout)
        lab.save_logs(directory)

    def _begin(self, name):
        self.log(f"--- step {len(self.history)}: {name}", indent=0)
        self.history.append(name)
        self.rng.seed(f"{self._seed}/{len(self.history)}")
        self._choices.seed(self.rng.random())

    def _take(self, step):
        self._begin(step.__name__)
        self.admin.interruption = steps.draw_interruption(self, step)
        step(self)
        self.admin.interruption = None
        self.check()
        self.counts["steps"] += 1
