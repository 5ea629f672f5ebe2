# SPDX-License-Identifier: GPL-3.0-or-later
"""Three nodes, each with the agent's real scheduler and the real reconciler, and what they share."""

from __future__ import annotations

import random

from ctdbpy.agent.core import scheduler
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.entries import SAMBA
from ctdbpy.nas.reconciling import convergence
from ctdbpy.nas.reconciling.triggers import RECONCILE
from tests.simulation.nas import models
from tests.simulation.nas.processes import Clock

NODES = 3
MONITOR_INTERVAL_S = 15
_STARTUP_RETRY_S = 5
_SCHEDULE = scheduler.Schedule(
    RECONCILE.timeout_s, RECONCILE.interval_s, RECONCILE.retry_s, RECONCILE.retry_max_s
)


class World:
    """The cluster. faults: by the number of a writing step, what happens just before it to its process."""

    def __init__(self, seed, *, is_traced=False):
        self.random = random.Random(seed)
        self.clock = Clock()
        self.records = {}
        self.registry = {"global": {}}
        self.passwords = set()
        self.disabled = set()
        self.files = {}
        self.lock_holder = None
        self.steps = 0
        self.faults = {}
        self.last_crash_s = None
        self.history = []
        self._is_traced = is_traced
        self.nodes = [Node(self, pnn) for pnn in range(NODES)]
        for node in self.nodes:
            node.boot()

    def say(self, text):
        self.history.append(text)
        if self._is_traced:
            print(f"{self.clock.now_s:8.2f} {text}")

    def step(self, what, *, is_write=True):
        """The running process is about to do something. Others may come first, or it may die."""
        process = self.clock.current
        process.require_alive()
        if self.random.random() < 0.3:
            process.sleep(self.random.expovariate(10))
        if is_write:
            self.steps += 1
            if self.steps in self.faults:
                self.faults.pop(self.steps)(process)
                process.require_alive()
            self.say(f"node {process.node.pnn}: {what}")

    def document(self):
        return store.decode(lambda key: self.records.get(key, b""))

    def active(self):
        return [node.pnn for node in self.nodes if node.is_up]

    def is_locked(self):
        return self.lock_holder is not None and not self.lock_holder.is_killed

    def wake(self, pnns):
        for pnn in pnns:
            self.nodes[pnn].tell_agent(scheduler.Triggered(RECONCILE.name, _SCHEDULE))

    def kill(self, process):
        self.say(f"node {process.node.pnn}: A PROCESS IS KILLED")
        process.is_killed = True
        self.last_crash_s = self.clock.now_s

    def is_idle(self):
        """Whether no health check would start anything."""
        return not self.clock.processes and all(node.is_idle() for node in self.nodes if node.is_up)


class Node:
    """refusing: the paths that its servers do not accept, and the scripts whose servers do not start."""

    def __init__(self, world, pnn):
        self.world = world
        self.pnn = pnn
        self.is_up = self.has_started = False
        self.refusing = set()
        samba = models.Samba(self)
        self.host = Host(
            cluster=models.Cluster(self),
            disk=models.Disk(self),
            storage=models.Storage(self),
            scripts=models.Scripts(self),
            registry=models.Registry(self),
            samba=samba,
            handles=None,
            clustering=samba,
            nfs=models.Nfs(self),
            iscsi=models.Iscsi(self),
            accounts=models.Accounts(self),
            log=models.Log(self),
        )
        world.clock.after(world.random.uniform(0, MONITOR_INTERVAL_S), self._monitor)

    @property
    def conditions(self):
        return [each for job in self._agent.jobs.values() for each in job.conditions]

    def runs(self, script):
        return self.has_started and self.host.scripts.is_enabled(script)

    def refuses(self, path):
        return path in self.refusing or not self.host.storage.is_mounted

    def update_servers(self):
        """What the event scripts do when they start, and at each health check."""
        self.host.nfs.update()
        self.host.iscsi.update()

    def power_off(self):
        self.world.say(f"node {self.pnn}: POWER OFF")
        self.is_up = self.has_started = False
        self.world.last_crash_s = self.world.clock.now_s
        for process in self.world.clock.processes:
            if process.node is self:
                process.is_killed = True

    def boot(self):
        if self.is_up:
            return
        self.world.say(f"node {self.pnn}: boots")
        self.is_up = True
        self._agent = scheduler.Scheduler()
        self._run_lock = None
        self.host.accounts.sessions.clear()
        for server in (self.host.samba, self.host.nfs, self.host.iscsi):
            server.boot()
        self._spawn(self._start_up, self._on_startup_exit)

    def is_idle(self):
        job = self._agent.jobs.get(RECONCILE.name)
        return self.has_started and job is not None and not job.failures and job.inputs == self._inputs()

    def tell_agent(self, event):
        if not self.is_up:
            return
        for effect in self._agent.step(self.world.clock.now_s, event):
            assert not isinstance(effect, scheduler.Kill), f"converges: a run of node {self.pnn} hangs"
            if isinstance(effect, scheduler.Start):
                self._spawn(self._reconcile, self._on_job_exit)
        self._agent.validate()

    def _spawn(self, main, on_exit):
        agent = self._agent

        def unless_rebooted(result):
            if self.is_up and self._agent is agent:
                on_exit(result)

        self.world.clock.spawn(self, main, unless_rebooted)

    def _monitor(self):
        self.world.clock.after(MONITOR_INTERVAL_S, self._monitor)
        if self.has_started:
            self.update_servers()
            self.tell_agent(scheduler.Offered(RECONCILE.name, _SCHEDULE, self._inputs()))

    def _inputs(self):
        """What `nas.node` watches."""
        world, host = self.world, self.host
        accounts = host.accounts.texts["passwd"], host.accounts.texts["group"]
        return repr(
            (world.records, world.registry, min(world.active()), sorted(host.scripts.enabled), accounts)
        )

    def _take_run_lock(self):
        clock = self.world.clock
        while self._run_lock in clock.processes:
            clock.current.sleep(0.5)
        self._run_lock = clock.current

    def _start_up(self):
        self.world.clock.current.sleep(self.world.random.uniform(0, _STARTUP_RETRY_S))
        self._take_run_lock()
        try:
            convergence.start(self.host, self.host.cluster.read())
            if self.host.scripts.is_enabled(SAMBA):
                self.host.samba.load()  # Otherwise smbd does not start.
        except CtdbpyError as error:
            self.world.say(f"node {self.pnn}: startup fails: {error}")
            return False
        return True

    def _on_startup_exit(self, has_succeeded):
        if has_succeeded:
            self.has_started = True
            self.update_servers()
        else:
            self._spawn(self._start_up, self._on_startup_exit)

    def _reconcile(self):
        self._take_run_lock()
        try:
            result = convergence.reconcile(self.host, has_started=self.has_started)
        except CtdbpyError as error:
            self.world.say(f"node {self.pnn}: the run fails: {error}")
            return scheduler.Finished(RECONCILE.name, needs_retry=True)
        return scheduler.Finished(
            RECONCILE.name, tuple(result.conditions), needs_retry=not result.is_complete
        )

    def _on_job_exit(self, finished):
        self.tell_agent(finished or scheduler.Crashed(RECONCILE.name, "it was killed"))
