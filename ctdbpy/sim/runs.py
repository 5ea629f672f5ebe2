# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs with many seeds. By default the seed also decides the size of the cluster and its options."""

from __future__ import annotations

import traceback
from collections.abc import Collection
from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Any, Final

from ctdbpy.core.quorum import Quorum
from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.services import STANDING_FAULTS
from ctdbpy.sim.smb.cluster import SmbCluster
from ctdbpy.wire.tunables import Tunables

#: (number of nodes, weight) of the clusters. Most are small: these find nearly all bugs.
SIZES: Final = ((2, 15), (3, 45), (4, 12), (5, 12), (6, 5), (7, 4), (9, 3), (12, 2), (16, 2))
FAULTS: Final = 12
#: The share of runs with a fence command.
FENCING_SHARE: Final = 0.4
#: The share of runs in which some nodes have a wrong cluster lock at times.
ODD_LOCKS_SHARE: Final = 0.2
#: The shares of mixed runs with a second path, and with nodes that probe their parts.
SECOND_PATH_SHARE: Final = 0.25
PARTS_SHARE: Final = 0.25
#: Mixed runs: the sizes with which clusters begin, and the share of runs with each option.
MIXED_SIZES: Final = ((2, 35), (3, 55), (4, 6), (5, 4))
MIXED: Final = (
    ("resizing", 0.35),
    ("watchdogs", 0.08),
    ("disks", 0.08),
    ("remote", 0.06),
    ("nesting", 0.4),
)
#: (PauseTolerance, weight) of mixed runs. With a short one, more failovers overlap with other faults.
MIXED_TOLERANCES_S: Final = ((0, 35), (1, 15), (3, 15), (Tunables().pause_tolerance, 35))
#: The set-ups of two nodes. With `fencing`, the seed chooses between the arbiter and the lock.
PAIRS: Final = ("arbiter", "lock", "fencing")
#: The share of the seeds of a default or mixed campaign that run with SMB clients instead.
SMB_SHARE: Final = 0.1
#: (PauseTolerance, weight) of these runs. Each fault has to outlast it.
SMB_TOLERANCES_S: Final = ((0, 55), (1, 25), (3, 15), (Tunables().pause_tolerance, 5))
_SWITCHES: Final = (
    "smb",
    "watchdogs",
    "disks",
    "resizing",
    "majority",
    "everyday",
    "nesting",
    "pushes",
    "locks",
    "files",
    "opens",
    "arbiter",
    "second_path",
    "parts",
    "survivors",
)


@dataclass(frozen=True, slots=True)
class RunSpec:
    """The parameters of a run. They decide everything that happens in it."""

    seed: int
    nodes: int
    faults: int = FAULTS
    only: Collection[str] = ()
    addresses: int = 0
    fencing: bool = False
    resizing: bool = False
    odd_locks: bool = False
    #: One node is bad in this way (`bad_nodes.KINDS`), and no other faults happen.
    bad: str = ""
    watchdogs: bool = False
    disks: bool = False
    #: So many nodes, the last ones, are at another site.
    remote: int = 0
    everyday: bool = False
    nesting: bool = False
    pushes: bool = False
    locks: bool = False
    files: bool = False
    opens: bool = False
    arbiter: bool = False
    second_path: bool = False
    parts: bool = False
    survivors: bool = False
    #: A fault of all nodes (`STANDING_FAULTS`), beside which one node has to fail over.
    standing: str = ""
    pause_tolerance_s: int = 0
    #: SMB clients work while addresses move (`sim.smb`). `faults` is the number of episodes.
    smb: bool = False
    #: The quorum is a majority, even of two nodes.
    majority: bool = False

    @property
    def command(self) -> str:
        """The command that repeats this run and prints what happens."""
        only = f" --only {','.join(self.only)}" if self.only else ""
        chosen = f"--seed {self.seed} --nodes {self.nodes} --faults {self.faults}{only}"
        addresses = f" --addresses {self.addresses}" if self.addresses else ""
        bad = f" --bad {self.bad}" if self.bad else ""
        standing = f" --standing {self.standing}" if self.standing else ""
        fencing = f" --{'' if self.fencing else 'no-'}fencing"
        remote = f" --remote {self.remote}" if self.remote else ""
        odd_locks = f" --{'' if self.odd_locks else 'no-'}odd-locks"
        switches = "".join(f" --{name.replace('_', '-')}" for name in _SWITCHES if getattr(self, name))
        tolerance = f" --pause-tolerance {self.pause_tolerance_s}" if self.pause_tolerance_s else ""
        kinds = f"{fencing}{odd_locks}{bad}{standing}{remote}{switches}{tolerance}"
        return f"python -m ctdbpy.sim {chosen}{addresses}{kinds} --trace"


@dataclass(frozen=True, slots=True)
class RunResult:
    """The result of a run. `failure` is empty if all was well."""

    spec: RunSpec
    changes: int
    failure: str = ""
    trace: tuple[str, ...] = ()
    digest: str = ""


def size_of(seed: int) -> int:
    """The number of nodes for this seed."""
    numbers, weights = zip(*SIZES, strict=True)
    return int(Random(f"size {seed}").choices(numbers, weights)[0])


def has_fencing(seed: int) -> bool:
    """True if lost nodes are fenced with this seed."""
    return Random(f"fencing {seed}").random() < FENCING_SHARE


def has_odd_locks(seed: int) -> bool:
    """True if nodes have wrong cluster locks at times with this seed."""
    return Random(f"odd locks {seed}").random() < ODD_LOCKS_SHARE


def tolerance_s_of(seed: int) -> int:
    """The PauseTolerance of a mixed run with this seed."""
    seconds, weights = zip(*MIXED_TOLERANCES_S, strict=True)
    return int(Random(f"tolerance {seed}").choices(seconds, weights)[0])


def make_specs(
    first: int,
    runs: int,
    *,
    nodes: int | None,
    fencing: bool | None = None,
    odd_locks: bool | None = None,
    **options: Any,
) -> list[RunSpec]:
    """Specs with consecutive seeds. The seed decides what is None. `options`: other fields of `RunSpec`."""
    return [
        RunSpec(
            seed,
            nodes or (2 + options.get("remote", 0) if options.get("arbiter") else size_of(seed)),
            fencing=has_fencing(seed) if fencing is None else fencing,
            odd_locks=has_odd_locks(seed) and not options.get("resizing") if odd_locks is None else odd_locks,
            **options,
        )
        for seed in range(first, first + runs)
    ]


def mixed_spec(seed: int, faults: int = FAULTS, *, arbiter: bool = False) -> RunSpec:
    """A run with background faults and public addresses, in which the seed decides all options."""
    random = Random(f"mixed {seed}")
    numbers, weights = zip(*MIXED_SIZES, strict=True)
    (nodes,) = random.choices(numbers, weights)
    has = {name: random.random() < share for name, share in MIXED}
    if arbiter:
        nodes = 2 + has["remote"]
    return RunSpec(
        seed,
        nodes,
        faults,
        addresses=random.choice((nodes, nodes, 2 * nodes)),
        fencing=has_fencing(seed),
        resizing=has["resizing"],
        odd_locks=has_odd_locks(seed) and not has["resizing"],
        watchdogs=has["watchdogs"],
        disks=has["disks"],
        remote=int(has["remote"]),
        everyday=True,
        nesting=has["nesting"],
        arbiter=arbiter,
        second_path=Random(f"second path {seed}").random() < SECOND_PATH_SHARE,
        parts=Random(f"parts {seed}").random() < PARTS_SHARE,
        standing=Random(f"standing {seed}").choice(sorted(STANDING_FAULTS)),
        pause_tolerance_s=tolerance_s_of(seed),
    )


def pair_spec(seed: int, kind: str, faults: int = FAULTS) -> RunSpec:
    """A mixed run of two nodes in one of `PAIRS`, whose faults hit the survivor, too."""
    has_fencing = kind == "fencing"
    mixed = mixed_spec(seed, faults)
    return replace(
        mixed,
        nodes=2,
        remote=0,
        addresses=2,
        resizing=False,
        odd_locks=False,
        arbiter=Random(f"pair {seed}").random() < 0.5 if has_fencing else kind == "arbiter",
        fencing=has_fencing,
        watchdogs=False,
        disks=has_fencing and mixed.disks,
        survivors=True,
        standing="",
    )


def has_smb(seed: int) -> bool:
    """True if a default or mixed campaign runs this seed with SMB clients."""
    return Random(f"smb {seed}").random() < SMB_SHARE


def smb_spec(seed: int, faults: int = FAULTS) -> RunSpec:
    """A run with SMB clients and planned moves, in which the seed decides all options."""
    random = Random(f"smb options {seed}")
    (nodes,) = random.choices((2, 3, 4), (25, 68, 7))
    seconds, weights = zip(*SMB_TOLERANCES_S, strict=True)
    return RunSpec(
        seed,
        nodes,
        faults,
        addresses=random.randint(2, nodes + 1),
        fencing=random.random() < FENCING_SHARE / 2,
        pause_tolerance_s=random.choices(seconds, weights)[0],
        smb=True,
    )


def run_spec(spec: RunSpec, *, with_trace: bool = False) -> RunResult:
    """Do a run.

    Any exception counts as a failure, with its traceback: it may be a bug in the simulator.
    """
    cluster = _make_cluster(spec)
    failure = ""
    try:
        _run_phases(cluster, spec)
    except AssertionError as error:
        failure = str(error) or traceback.format_exc(limit=-4)
    except Exception:
        failure = traceback.format_exc()
    trace = tuple(cluster.world.trace) if with_trace else ()
    return RunResult(spec, cluster.changes, failure, trace, cluster.world.digest if with_trace else "")


def run(seed: int, *, nodes: int = 3, **options: Any) -> SimCluster:
    """Do one whole run. `options`: other fields of `RunSpec`. Raises `Violation` if a check fails."""
    spec = RunSpec(seed, nodes, **options)
    cluster = _make_cluster(spec)
    _run_phases(cluster, spec)
    return cluster


def _make_cluster(spec: RunSpec) -> SimCluster:
    options = asdict(spec)
    del options["faults"], options["bad"], options["smb"]
    if options.pop("majority"):
        options["quorum"] = Quorum.MAJORITY
    return (SmbCluster if spec.smb else SimCluster)(**options, long_timeouts=bool(spec.bad))


def _run_phases(cluster: SimCluster, spec: RunSpec) -> None:
    cluster.boot()
    if spec.bad:
        cluster.run_with_bad_node(spec.bad)
    else:
        cluster.inject_faults(spec.faults)
    cluster.heal_and_verify()
