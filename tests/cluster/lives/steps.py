# SPDX-License-Identifier: GPL-3.0-or-later
"""What happens in a life. A step takes the `Life`, acts, and brings the model up to date."""

from __future__ import annotations

import shlex
import time
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from signal import SIGINT, SIGKILL

import yaml

from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import domain
from tests.cluster.lives.checkers import HOME, OWNER
from tests.cluster.lives.hosts import ARBITER, BACKUPS, CLUSTER_FILE, SERVERS, Interruption
from tests.cluster.lives.model import Access, Cluster, Failure, Right, User

_ADDRESSES, _REMOTE_ADDRESS = ("10.78.0.200", "10.78.0.201"), "10.78.0.202"
_MAIN, _REMOTE = "berlin", "lisbon"
_KEY = f"{BACKUPS}/key"
_INCOMPLETE = 3
#: One host stays free, for a successor.
_NODES_MAX = len(SERVERS) - 1
_INTERRUPTED = 0.4
_STATUS_PAUSE_S = 2


@dataclass(frozen=True)
class _Row:
    run: Callable
    weight: float
    is_possible: Callable
    #: About as many as its first command has. 0: it is never interrupted.
    effects: float


@dataclass(frozen=True)
class Backup:
    """sites: those of the nodes, in the order of their numbers."""

    file: str
    access: Access
    cluster: Cluster
    sites: list[str]


_TABLE: dict[str, _Row] = {}


def _step(weight, when=lambda _life: True, *, needs_service=True, effects=0):
    def is_possible(life):
        return (life.cluster.must_serve or not needs_service) and bool(when(life))

    def register(function):
        _TABLE[function.__name__] = _Row(function, weight, is_possible, effects)
        return function

    return register


def names():
    return list(_TABLE)


def named(name):
    return _TABLE[name].run


def draw(life):
    rows = [row for row in _TABLE.values() if row.is_possible(life)]
    return life.rng.choices(rows, [row.weight for row in rows])[0].run


def draw_interruption(life, step):
    """That of the step's first command, or None."""
    effects = _TABLE[step.__name__].effects
    if not effects or life.rng.random() > _INTERRUPTED:
        return None
    return Interruption(life.rng.choice([SIGKILL, SIGKILL, SIGINT]), life.rng.randint(1, effects))


# --- the first day --------------------------------------------------------------------------------


def create_cluster(life):
    cluster, admin, rng = life.cluster, life.admin, life.rng
    count = 2 if life.setup in ("arbiter", "lock") else 3
    words = [f"--node {host}={life.hosts.private(host)}" for host in SERVERS[:count]]
    words += [f"--address {address}/24" for address in _ADDRESSES]
    cluster.has_lock = life.setup == "lock" or rng.random() < 0.25
    words.append(f"--lock {life.hosts.storage.lock if cluster.has_lock else 'none'}")
    if life.setup == "lock" and rng.random() < 0.5:
        cluster.prefers_lock = True
        words.append("--quorum lock")
    if life.setup == "arbiter":
        admin.install(ARBITER)
        cluster.arbiter = ARBITER
        words.append(f"--arbiter {life.hosts.private(ARBITER)}")
    if not life.is_on_stack and rng.random() < 0.75:
        words.append("--pause-tolerance 3")  # Each loss of a host costs this time.
    for host in SERVERS[:count]:
        admin.install(host)
    admin.run(f"cluster init {' '.join(words)} --yes", SERVERS[0])
    cluster.nodes = dict.fromkeys(SERVERS[:count], "")
    cluster.addresses = dict.fromkeys(_ADDRESSES, "")
    cluster.must_serve = True
    admin.note_change()
    if life.setup == "sites":
        _make_sites(life)
    if life.has_domain:
        line = f"domain join {domain.REALM.lower()} --name nas --password-file - --yes"
        admin.run(line, stdin=domain.ADMIN_PASSWORD)


def fill_cluster(life):
    life.hosts.lab.shell(SERVERS[0], f"umask 077; mkdir {BACKUPS}; openssl rand -base64 32 >{_KEY}")
    _add_user(life, OWNER)
    _add_share(life, HOME)
    back_up(life)
    add_user(life)


def _make_sites(life):
    """The last node becomes a remote one. The manual has no other way than a new file."""
    document = life.admin.read_cluster_file()
    for entry in (*document["nodes"], *document["addresses"]):
        entry["site"] = _MAIN
    document["nodes"][-1]["site"] = _REMOTE
    last = document["addresses"][-1]
    document["addresses"].append({**deepcopy(last), "address": f"{_REMOTE_ADDRESS}/24", "site": _REMOTE})
    _apply_main_site(life, document, _MAIN)
    *main, remote = life.cluster.nodes
    life.cluster.nodes = {**dict.fromkeys(main, _MAIN), remote: _REMOTE}
    life.cluster.addresses = {**dict.fromkeys(_ADDRESSES, _MAIN), _REMOTE_ADDRESS: _REMOTE}
    life.cluster.main_site = _MAIN
    life.admin.note_change()


def _apply_main_site(life, document, site, options=""):
    text = yaml.safe_dump({**document, "main site": site}, sort_keys=False)
    life.admin.run(f"config apply - --yes {options}", stdin=text)


# --- users, shares and rights ---------------------------------------------------------------------


def _users(life):
    return [name for name in life.access.users if name != OWNER]


def _local_users(life):
    return [] if life.has_domain else _users(life)


def _grants(life):
    shares = life.access.shares
    return [(share, account) for share in shares for account in shares[share] if account != OWNER]


def _add_user(life, name):
    if life.has_domain:
        life.hosts.lab.shell(domain.CONTROLLER, f"samba-tool user add {name} {PASSWORD}")
    else:
        life.admin.run(f"user add {name} --password-file -", stdin=PASSWORD)
    life.passwords[name] = PASSWORD
    life.access.users[name] = User(PASSWORD)


def _add_share(life, name):
    life.admin.run(f"share add {name} /cluster/{name} --write {shlex.quote(life.account(OWNER))}")
    life.access.shares[name] = {OWNER: Right.WRITE}
    life.permissions[name] = {OWNER: Right.WRITE}
    life.wait(lambda: life.checkers.write(life.cluster.served_addresses[0], name))


def _grant(life, account):
    share = life.rng.choice(list(life.access.shares))
    right = life.rng.choice([Right.READ, Right.WRITE])
    option = "--read-only" if right is Right.READ else ""
    life.admin.run(f"share grant {share} {shlex.quote(life.account(account))} {option}")
    life.access.shares[share][account] = life.permissions[share][account] = right


@_step(2, effects=3)
def add_user(life):
    name = f"user{len(life.passwords)}"
    _add_user(life, name)
    _grant(life, name)


@_step(1, _local_users, effects=3)
def remove_user(life):
    name = life.rng.choice(_users(life))
    life.admin.run(f"user remove {name} --yes")
    del life.access.users[name]
    for rights in life.access.shares.values():
        rights.pop(name, None)


@_step(1, _local_users, effects=3)
def disable_or_enable(life):
    name = life.rng.choice(_users(life))
    user = life.access.users[name]
    life.admin.run(f"user disable {name}" if user.is_enabled else f"user enable {name}")
    user.is_enabled = not user.is_enabled


@_step(1, _local_users, effects=3)
def change_password(life):
    name, password = life.rng.choice(_users(life)), f"Pass-{len(life.history)}-word"
    life.admin.run(f"user password {name} --password-file -", stdin=password)
    life.access.users[name].password = password


@_step(1, _local_users, effects=3)
def add_group(life):
    group, member = f"group{len(life.history)}", life.rng.choice(_users(life))
    life.admin.run(f"group add {group}")
    life.admin.run(f"user set {member} --add-group {group}")
    life.access.groups.append(f"@{group}")
    life.access.users[member].groups.add(f"@{group}")
    _grant(life, f"@{group}")


@_step(1.5, effects=3)
def add_share(life):
    _add_share(life, f"share{len(life.permissions)}")


@_step(1, lambda life: len(life.access.shares) > 1, effects=3)
def remove_share(life):
    name = life.rng.choice([each for each in life.access.shares if each != HOME])
    life.admin.run(f"share remove {name} --yes")
    del life.access.shares[name]


@_step(1.5, _users, effects=3)
def grant(life):
    _grant(life, life.rng.choice(_users(life) + life.access.groups))


@_step(1, _grants, effects=3)
def revoke(life):
    share, account = life.rng.choice(_grants(life))
    life.admin.run(f"share revoke {share} {shlex.quote(life.account(account))}")
    del life.access.shares[share][account]
    life.permissions[share].pop(account, None)


# --- nodes come and go ----------------------------------------------------------------------------


def _free_hosts(life):
    return [host for host in SERVERS if host not in life.cluster.nodes]


def _removable(life):
    """One node of the main site has to stay, and to run."""
    cluster = life.cluster
    return [host for host in cluster.nodes if set(cluster.voters_up) - {host}]


def _has_room(life):
    return len(life.cluster.nodes) < _NODES_MAX


def _add_node(life, host):
    cluster = life.cluster
    site = life.rng.choice([_MAIN, _REMOTE]) if cluster.main_site else ""
    life.admin.run(f"node add {life.hosts.private(host)} --yes {f'--site {site}' if site else ''}")
    cluster.nodes[host] = site
    cluster.removed.discard(host)
    life.admin.note_change()


@_step(3, _has_room, effects=14)
def add_node(life):
    host = life.rng.choice(_free_hosts(life))
    life.admin.install(host)
    _add_node(life, host)


@_step(3, lambda life: life.cluster.removed and _has_room(life), effects=14)
def add_removed_host(life):
    """The host gets another number, and still has the databases of its old one."""
    host = life.rng.choice(sorted(life.cluster.removed))
    if host in life.cluster.off:
        life.admin.power_on(host)
    _add_node(life, host)


@_step(6, lambda life: len(life.cluster.nodes) == 1, effects=14)
def grow_to_three(life):
    while len(life.cluster.nodes) < 3:
        add_node(life)


@_step(2, _removable, effects=16)
def remove_node(life):
    life.admin.remove_node(life.rng.choice(_removable(life)))


@_step(4, lambda life: life.cluster.off.intersection(life.cluster.nodes), effects=6)
def remove_absent_node(life):
    life.admin.remove_node(life.rng.choice(sorted(life.cluster.off.intersection(life.cluster.nodes))))


@_step(1, _removable, effects=16)
def shrink_to_one(life):
    last = life.rng.choice(life.cluster.voters_up)
    while others := [host for host in life.cluster.nodes if host != last]:
        absent = [host for host in others if host in life.cluster.off]
        life.admin.remove_node(life.rng.choice(absent or others))


def _replace(life, old, new, options=""):
    cluster = life.cluster
    number, site = life.admin.numbers()[old], cluster.nodes[old]
    life.admin.install(new)
    life.admin.run(f"node replace {number} {options} --yes")
    cluster.forget(old)
    cluster.nodes[new] = site
    cluster.off.discard(new)
    life.admin.note_change()


@_step(4, lambda life: life.cluster.lost, effects=14)
def replace_node(life):
    host = life.rng.choice(sorted(life.cluster.lost))
    _replace(life, host, host)


@_step(4, lambda life: life.cluster.lost, effects=14)
def replace_elsewhere(life):
    old, new = life.rng.choice(sorted(life.cluster.lost)), life.rng.choice(_free_hosts(life))
    _replace(life, old, new, f"--address {life.hosts.private(new)}")


@_step(0.7, lambda life: life.cluster.is_whole and len(life.cluster.nodes) > 1)
def renumber(life):
    """A deployer's template gives each host the number of the next, and restarts all daemons."""
    lab, hosts = life.hosts.lab, life.cluster.up
    document = life.admin.read_cluster_file()
    entries = [each for each in document["nodes"] if not each.get("deleted")]
    numbers = [each["number"] for each in entries]
    for entry, number in zip(entries, numbers[1:] + numbers[:1], strict=True):
        entry["number"] = number
    document["nodes"].sort(key=lambda each: each["number"])
    for host in hosts:
        lab.shell(host, "systemctl stop ctdbpyd")
        lab.path(host, CLUSTER_FILE).write_text(yaml.safe_dump(document, sort_keys=False))
    for host in hosts:
        lab.shell(host, "systemctl start --no-block ctdbpyd")
    life.admin.note_change()
    life.wait(life.checkers.service, with_advice=True)


# --- accidents ------------------------------------------------------------------------------------


def _losable(life):
    """The nodes without which another one still has all changes."""
    cluster = life.cluster
    return [host for host in cluster.up if cluster.served_last - cluster.lost - {host}]


def _startable(life):
    cluster = life.cluster
    return cluster.resting + sorted(cluster.off & {cluster.arbiter, *cluster.removed})


@_step(3, lambda life: life.cluster.up, needs_service=False)
def power_off(life):
    life.admin.power_off(life.rng.choice(life.cluster.up))


@_step(4, _startable, needs_service=False)
def power_on(life):
    life.admin.power_on(life.rng.choice(_startable(life)))


@_step(4, _losable)
def lose_node(life):
    host = life.rng.choice(_losable(life))
    life.cluster.lost.add(host)
    life.admin.power_off(host)


@_step(0.7)
def blackout(life):
    """All nodes lose power, and some return."""
    hosts = life.cluster.up
    life.admin.power_off(*hosts)
    life.admin.power_on(*life.rng.sample(hosts, life.rng.randint(1, len(hosts))))


@_step(1, lambda life: life.cluster.is_whole and len(life.cluster.nodes) > 1)
def split(life):
    """For a while a node reaches no other one. Clients, the storage and the arbiter reach all."""
    lab, cluster = life.hosts.lab, life.cluster
    alone = life.rng.choice(cluster.up)
    life.log(f"{alone}: cut off")
    for other in set(cluster.up) - {alone}:
        lab.silence(alone, other)
        lab.silence(other, alone)
    if cluster.has_quorum(without=alone):
        # The file passes from node to node, so this ends only when one side has gone on alone.
        for address in [each for each, site in cluster.addresses.items() if site == cluster.main_site] * 2:
            life.wait(lambda address=address: life.checkers.write(address))
    life.checkers.one_brain()
    for host in cluster.up:
        lab.unsilence(host)


@_step(1, lambda life: life.cluster.arbiter and ARBITER not in life.cluster.off)
def lose_arbiter(life):
    life.admin.power_off(ARBITER)


@_step(1, lambda life: life.cluster.arbiter and len(life.cluster.voters_up) == len(life.cluster.voters) == 2)
def reinstall_arbiter(life):
    life.admin.add_arbiter()


@_step(2, lambda life: life.cluster.is_whole and len(set(life.cluster.addresses.values())) > 1)
def lose_main_site(life):
    """Source: "The main site is lost for good" in docs/how-to/sites.md."""
    cluster, admin = life.cluster, life.admin
    old = cluster.voters
    cluster.lost.update(old)
    admin.power_off(*old)
    cluster.main_site = cluster.nodes[cluster.up[0]]
    admin.run(f"cluster promote {cluster.main_site} --yes")
    cluster.must_serve = True
    _apply_main_site(life, admin.read_cluster_file(), cluster.main_site, "--skip-unreachable")
    admin.note_change()


@_step(10, lambda life: not life.cluster.must_serve, needs_service=False)
def rescue(life):
    """Start what can be started, and do what the status says until clients work."""
    cluster = life.cluster
    if hosts := cluster.resting + sorted(cluster.off & {cluster.arbiter}):
        life.admin.power_on(*hosts)
    if cluster.must_serve:
        return
    life.wait(life.checkers.service, with_advice=True)
    cluster.must_serve = True
    cluster.update()
    if not cluster.must_serve:
        raise Failure("the cluster serves without a quorum")


# --- backups --------------------------------------------------------------------------------------


@_step(1.5, effects=1)
def back_up(life):
    cluster, file = life.cluster, f"{BACKUPS}/{len(life.history)}.tar.gz"
    good = (0,) if cluster.up == list(cluster.nodes) else (0, _INCOMPLETE)
    life.admin.run(f"backup create {file} --secrets {_KEY}", good=good)
    sites = [cluster.nodes[host] for host in sorted(cluster.nodes, key=life.admin.numbers().get)]
    life.backup = Backup(file, deepcopy(life.access), deepcopy(cluster), sites)


@_step(1.3, needs_service=False, effects=3)
def restore(life):
    """All nodes are lost. Source: "A cluster from a backup" in docs/how-to/backup.md."""
    cluster, admin, backup = life.cluster, life.admin, life.backup
    sites = backup.sites if cluster.main_site else [""] * life.rng.choice([1, 2, 3, 3])
    hosts = life.rng.sample(SERVERS, len(sites))
    _clear_hosts(life, hosts)
    addresses = ",".join(map(life.hosts.private, hosts))
    admin.run(f"backup restore {backup.file} --secrets {_KEY} --nodes {addresses} --yes", hosts[0])
    for host in hosts:
        life.hosts.lab.shell(host, "systemctl enable --now --no-block ctdbpyd ctdbpy-exporter")

    cluster.nodes = dict(zip(hosts, sites, strict=True))
    for name in ("addresses", "main_site", "arbiter", "has_lock", "prefers_lock"):
        setattr(cluster, name, deepcopy(getattr(backup.cluster, name)))
    cluster.must_serve = True
    admin.note_change()
    users = life.access.users
    life.access = deepcopy(backup.access)
    if life.has_domain:
        life.access.users = users
    life.check()
    if cluster.arbiter:
        admin.add_arbiter(is_new=ARBITER in cluster.off or life.rng.random() < 0.5)
    _wait_ok(life)
    back_up(life)
    add_user(life)


def _clear_hosts(life, kept):
    """End the cluster. The hosts in `kept` run afterwards: some are new, and some have the old files."""
    cluster = life.cluster
    unchanged = [host for host in kept if host in cluster.up and life.rng.random() < 0.5]
    for host in unchanged:
        life.hosts.lab.shell(host, "systemctl stop ctdbpyd")
    if gone := sorted({*cluster.nodes, *cluster.removed} - cluster.off - set(unchanged)):
        life.admin.power_off(*gone)
    cluster.nodes, cluster.lost, cluster.removed, cluster.must_serve = {}, set(), set(), False
    for host in kept:
        if host not in unchanged:
            life.admin.install(host)


# --- the last day ---------------------------------------------------------------------------------


@_step(0, needs_service=False)
def repair_all(life):
    """Whatever has happened, commands lead to a cluster whose status is OK."""
    rescue(life)
    life.check()
    while life.cluster.lost:
        life.admin.remove_node(min(life.cluster.lost))
    _wait_ok(life)


def _wait_ok(life):
    followed = Counter()

    def find_problems():
        status = life.admin.consult_status(followed)
        if status.startswith("OK"):
            return []
        time.sleep(_STATUS_PAUSE_S)
        return [f"the status is not OK: {status}"]

    life.wait(find_problems)
