# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs rounds of commands and faults from a seed: `python -m tests.simulation.nas.run SEED [LAST_SEED]`.

One seed is traced. After each round all faults are healed, and the nodes have to come to rest.
"""

from __future__ import annotations

import sys
from contextlib import closing
from dataclasses import replace
from functools import partial

from ctdbpy.nas.entries import ISCSI, NFS, SAMBA, Export, Group, Lun, Share, Target, User
from tests.simulation.nas.checkers import Checker
from tests.simulation.nas.commands import ADDRESS, Command
from tests.simulation.nas.models import BAD_OPTION, MOUNT, NEW_DIRECTORY
from tests.simulation.nas.world import MONITOR_INTERVAL_S, World

_ROUNDS = 6
_PATIENCE_S = 20 * MONITOR_INTERVAL_S
_MIB = 1 << 20
_DIRECTORIES = [f"{MOUNT}/{name}" for name in ("old", "one", "two")]
_LUN_FILES = [f"{MOUNT}/disks/{name}{number}" for name in "ab" for number in (1, 2)]


class Simulation:
    """A world with its checker."""

    def __init__(self, seed, *, is_traced=False):
        self.world = World(seed, is_traced=is_traced)
        self.world.files[_DIRECTORIES[0]] = NEW_DIRECTORY
        self.checker = Checker(self.world)
        self.rest()

    def close(self):
        self.world.clock.close()

    def start(self, edits, delays_s=(0,)):
        """Start a command for each edit, each on some node."""
        world = self.world
        commands = list(map(Command, edits))
        self.checker.begin(commands)

        def spawn(command):
            node = world.nodes[world.random.choice(world.active())]
            world.clock.spawn(node, partial(command.run, node))

        for command, delay_s in zip(commands, delays_s, strict=True):
            world.clock.after(delay_s, partial(spawn, command))
        self.wait(max(delays_s))
        return commands

    def wait(self, duration_s):
        clock = self.world.clock
        deadline_s = clock.now_s + duration_s
        while clock.now_s <= deadline_s:
            self._advance()

    def heal(self):
        self.world.say("ALL IS HEALED")
        self.world.faults.clear()
        for node in self.world.nodes:
            node.refusing.clear()
            node.host.accounts.userdel()
            node.host.storage.is_mounted = True
            node.boot()
            node.update_servers()

    def rest(self, checker="converges"):
        """Wait until nothing is left to do, and check the result."""
        world = self.world
        deadline_s = world.clock.now_s + _PATIENCE_S
        while not world.is_idle():
            conditions = [str(each) for node in world.nodes for each in node.conditions]
            assert world.clock.now_s < deadline_s, f"{checker}: the nodes do not come to rest: {conditions}"
            self._advance()
        self.checker.check_rest(checker)

    def change(self, changes, checker="converges"):
        """Run one command to its end. Returns whether it was accepted."""
        self.start([partial(completed, changes)])
        self.rest(checker)
        return not self.checker.refused

    def return_to(self, values):
        """Take back all that has changed since these were the accepted values."""
        now = self.checker.accepted
        changes = {key: values.get(key) for key in values | now if values.get(key) != now.get(key)}
        for key, value in changes.items():
            if hasattr(value, "id"):
                # An entry that was removed and added again has a new id, which never changes.
                changes[key] = replace(value, id=0)
        if changes:
            self.world.say("THAT IS TAKEN BACK")
            assert self.change(changes, "irreversible"), f"irreversible: {sorted(self.checker.refused)}"

    def _advance(self):
        steps = self.world.steps
        self.world.clock.advance()
        if self.world.steps != steps or not self.world.clock.processes:
            self.checker.check_bystanders()


def completed(changes, document):
    """The changes, with what the cluster has found out about their entries, as `ctdbctl apply` has them."""
    return {key: value and value.completed(document.find(value)) for key, value in changes.items()}


# -- commands ------------------------------------------------------------------------------------


def _share(chance, accounts):
    return Share(
        chance.choice(["docs", "docs", "docs", "media", "media", "Verträge"]),
        chance.choice(_DIRECTORIES),
        comment=chance.choice(["", "one", "two", "Büro", "三"]),
        read_only=chance.random() < 0.3,
        acls=True,
        group=chance.choice(["", "users"]),
        write=[each.list_entry for each in accounts if chance.random() < 0.3],
        quota=chance.choice([0, 0, _MIB]),
        options=BAD_OPTION if chance.random() < 0.15 else {},
    )


def _export(chance, _accounts):
    clients = [f"10.78.0.{chance.randint(1, 3)}"]
    return Export(chance.choice(_DIRECTORIES), clients, group=chance.choice(["", "users"]))


def _target(chance, _accounts):
    name = chance.choice("ab")
    luns = [
        Lun(number, f"{MOUNT}/disks/{name}{number}", _MIB) for number in chance.choice([[1], [2], [1, 2]])
    ]
    return Target(f"iqn.2026-01.test.lab:{name}", ADDRESS, ["10.78.0.9"], luns)


def _user(chance, accounts):
    groups = sorted(each.name for each in accounts if each.KIND == "group" and chance.random() < 0.6)
    return User(chance.choice(["anna", "bert"]), groups=groups)


def _group(chance, _accounts):
    return Group(chance.choice(["sales", "legal"]))


def _draw_edits(chance, accepted):
    """Up to three commands, which often concern the same entry. A value adds its entry, or sets it."""
    accounts = [each for each in accepted.values() if each.KIND in ("user", "group")]
    keys = sorted(accepted)
    edits = []
    for _ in range(chance.randint(1, 3)):
        if keys and chance.random() < 0.35:
            edits.append(partial(_removal, chance.choice([*keys, keys[-1], keys[-1]])))
            continue
        kinds = chance.choices(
            [_share, _export, _target, _user, _group], [4, 2, 2, 2, 1], k=chance.randint(1, 2)
        )
        values = [draw(chance, accounts) for draw in kinds]
        edits.append(partial(completed, {value.key: value for value in values}))
        keys.append(values[0].key)
    return edits


def _removal(key, document):
    """Remove an entry. As `group remove` does, take the members out of a group."""
    if document.value(key) is None:
        return {}
    changes = {key: None}
    for user in document.values(User):
        groups = [name for name in user.groups if Group.key_for(name) != key]
        if groups != user.groups:
            changes[user.key] = replace(user, groups=groups)
    return changes


# -- faults: each strikes just before a step of a process ----------------------------------------


def kill(process):
    process.node.world.kill(process)


def power_loss(process):
    """The node stays off until the round is healed. The others keep their quorum."""
    if all(node.has_started for node in process.node.world.nodes if node is not process.node):
        process.node.power_off()


def reboot(process):
    world = process.node.world
    power_loss(process)
    world.clock.after(world.random.uniform(0, 5), process.node.boot)


def blackout(process):
    for node in process.node.world.nodes:
        node.power_off()
        node.boot()


def unmount(process):
    process.node.world.say(f"node {process.node.pnn}: THE MOUNT IS GONE")
    process.node.host.storage.is_mounted = False


def refuse(process):
    world = process.node.world
    node = world.random.choice(world.nodes)
    node.refusing.update(world.random.choice([_DIRECTORIES, _LUN_FILES, [SAMBA, NFS, ISCSI]]))
    world.say(f"node {node.pnn}: REFUSES {sorted(node.refusing)}")


_FAULTS = {kill: 4, power_loss: 4, reboot: 2, blackout: 1, unmount: 2, refuse: 4}


def simulate(seed, *, is_traced=False):
    """Raises AssertionError, whose text begins with the checker's name."""
    try:
        with closing(Simulation(seed, is_traced=is_traced)) as simulation:
            for _ in range(_ROUNDS):
                _run_round(simulation)
            simulation.return_to({})
    except Exception as error:
        error.add_note(f"replay: python -m tests.simulation.nas.run {seed}")
        raise


def _run_round(simulation):
    world, chance = simulation.world, simulation.world.random
    before = dict(simulation.checker.accepted)
    for fault in chance.choices(list(_FAULTS), list(_FAULTS.values()), k=chance.randint(0, 4)):
        world.faults[world.steps + chance.randint(1, chance.choice([5, 25, 80]))] = fault
    if chance.random() < 0.15:
        # As if after the survey, which the model lets overlook it.
        chance.choice(world.nodes).host.accounts.useradd("bert")
    edits = _draw_edits(chance, before)
    simulation.start(edits, sorted(chance.choices([0, 0.3, 2, 20], k=len(edits))))
    simulation.wait(chance.choice([1, 5, 30]))
    simulation.heal()
    simulation.rest()
    if chance.random() < 0.25:
        simulation.return_to(before)


def main(first, last=None):
    if last is None:
        simulate(first, is_traced=True)
        return 0
    failures = 0
    for seed in range(first, last + 1):
        try:
            simulate(seed)
        except AssertionError as error:
            failures += 1
            print(error, *error.__notes__, sep="; ", flush=True)
    print(f"{failures} of {last - first + 1} seeds have failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
