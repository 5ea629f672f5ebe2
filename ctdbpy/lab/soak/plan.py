# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the faults of a burst. They depend on the seed and its number, not on what the cluster does."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final, TypeVar

from ctdbpy.lab.everyday.table import EVENTS, InSoak

_T = TypeVar("_T")


class Kind(StrEnum):
    """What goes wrong. `faults` says what each of them does."""

    POWER_LOSS = "power-loss"
    QUICK_REBOOT = "quick-reboot"
    BLACKOUT = "blackout"
    PAUSE = "pause"
    STARVATION = "starvation"
    UNPLUGGED = "unplugged"
    PRIVATE_CUT = "private-cut"
    PUBLIC_CUT = "public-cut"
    ONE_WAY_CUT = "one-way-cut"
    LINK_CUT = "link-cut"
    FLAPPING = "flapping"
    SWITCH_OUTAGE = "switch-outage"
    STORAGE_STALL = "storage-stall"
    STORAGE_CUT = "storage-cut"
    DEAD_PUBLIC_PORT = "dead-public-port"
    LOSSY_PORT = "lossy-port"
    DEAD_SWITCH = "dead-switch"
    DEAD_DISK = "dead-disk"
    DAMAGED_COPY = "damaged-copy"
    STUCK_SMBD = "stuck-smbd"
    FULL_DISK = "full-disk"
    CLOCK_JUMP = "clock-jump"
    DAEMON_KILL = "daemon-kill"
    HELPER_KILL = "helper-kill"
    AGENT_KILL = "agent-kill"
    AGENT_STOP = "agent-stop"
    ALL_AGENTS_KILL = "all-agents-kill"
    ALL_AGENTS_STOP = "all-agents-stop"
    SMBD_KILL = "smbd-kill"
    NFS_KILL = "nfs-kill"
    RESTART = "restart"
    DRAIN = "drain"
    STOP = "stop"
    DISABLE = "disable"
    BAN = "ban"
    IP_MOVE = "ip-move"
    EXPORT_ADD = "export-add"
    APPLY = "apply"
    ARBITER_POWER_LOSS = "arbiter-power-loss"
    ARBITER_REBOOT = "arbiter-reboot"
    ARBITER_PAUSE = "arbiter-pause"
    ARBITER_CUT = "arbiter-cut"
    ARBITER_EMPTY_DISK = "arbiter-empty-disk"
    ARBITER_READ_ONLY = "arbiter-read-only"
    ARBITER_SLOW_DISK = "arbiter-slow-disk"
    CONTROLLER_OUTAGE = "controller-outage"
    WAN_CUT = "wan-cut"
    WAN_ONE_WAY_CUT = "wan-one-way-cut"
    WAN_LOSS = "wan-loss"
    WAN_BLIP = "wan-blip"
    PROMOTION = "promotion"
    EVERYDAY = "everyday"
    STANDING = "standing"
    SURVIVOR = "survivor"


class StandingFault(StrEnum):
    """A fault that all nodes have for long, while their clients work."""

    HUNG_SHARE = "hung-share"
    FAILING_CHECK = "failing-check"


class NodeFault(StrEnum):
    """A fault of one node, whose addresses have to move also beside a standing fault."""

    PULLED_CABLE = "pulled-cable"
    DEAD_PORT = "dead-port"
    POWER_LOSS = "power-loss"
    OWN_CHECK = "own-check"


class Outage(StrEnum):
    """How one of two nodes loses the other."""

    SPLIT = "split"
    PAUSE = "pause"
    POWER_LOSS = "power-loss"


class Action(StrEnum):
    """What happens to the survivor of an `Outage`. During `SHUTDOWN` of its daemon, the peer runs again."""

    KILL = "daemon-kill"
    RESTART = "restart"
    SHUTDOWN = "shutdown"
    REBOOT = "quick-reboot"
    DRAIN = "drain"
    STOP = "stop"


class Handicap(StrEnum):
    """A fault that begins before an `Outage`, and that no client notices until then."""

    SLOW_DISKS = "slow-disks"
    SLOW_ARBITER = "arbiter-slow-disk"
    DEAD_FENCE_DEVICE = "dead-fence-device"


ARBITER_KINDS: Final = frozenset(each for each in Kind if each.startswith("arbiter"))
AGENT_KINDS: Final = frozenset((Kind.AGENT_KILL, Kind.AGENT_STOP, Kind.ALL_AGENTS_KILL, Kind.ALL_AGENTS_STOP))
NFS_KINDS: Final = frozenset((Kind.NFS_KILL, Kind.EXPORT_ADD, Kind.APPLY))
WAN_KINDS: Final = frozenset(each for each in Kind if each.startswith("wan"))
SITE_KINDS: Final = WAN_KINDS | {Kind.PROMOTION}

_WEIGHTS: Final = dict.fromkeys(Kind, 2) | {
    Kind.POWER_LOSS: 4,
    Kind.QUICK_REBOOT: 4,
    Kind.PAUSE: 5,
    Kind.SWITCH_OUTAGE: 3,
    Kind.ONE_WAY_CUT: 3,
    Kind.NFS_KILL: 3,
    Kind.IP_MOVE: 3,
    Kind.CONTROLLER_OUTAGE: 12,
    Kind.WAN_CUT: 16,
    Kind.WAN_ONE_WAY_CUT: 12,
    Kind.WAN_LOSS: 12,
    Kind.EVERYDAY: 12,
    Kind.BLACKOUT: 0,
}
#: An administrator runs these on the fault's `peer`.
COMMANDS: Final = (Kind.DRAIN, Kind.STOP, Kind.DISABLE, Kind.BAN, Kind.IP_MOVE, Kind.EXPORT_ADD, Kind.APPLY)
#: A burst begins with one of these, for longer than the tolerance, so that the others can hit its recovery.
_OPENERS: Final = (
    *(Kind.POWER_LOSS, Kind.QUICK_REBOOT, Kind.PAUSE, Kind.UNPLUGGED),
    *(Kind.PRIVATE_CUT, Kind.LINK_CUT, Kind.SWITCH_OUTAGE, Kind.DAEMON_KILL),
    *(Kind.WAN_CUT, Kind.WAN_ONE_WAY_CUT),
)
_ENDS_DAEMON: Final = (Kind.POWER_LOSS, Kind.QUICK_REBOOT, Kind.DAEMON_KILL, Kind.RESTART, Kind.DEAD_DISK)
_HITS_ALL: Final = (
    Kind.BLACKOUT,
    Kind.SWITCH_OUTAGE,
    Kind.DEAD_SWITCH,
    Kind.STORAGE_STALL,
    Kind.EXPORT_ADD,
    Kind.APPLY,
    Kind.ALL_AGENTS_KILL,
    Kind.ALL_AGENTS_STOP,
    Kind.CONTROLLER_OUTAGE,
    *ARBITER_KINDS - {Kind.ARBITER_CUT},
    *WAN_KINDS,
)
_INSTANT: Final = (
    *(Kind.QUICK_REBOOT, Kind.DAEMON_KILL, Kind.HELPER_KILL, Kind.SMBD_KILL, Kind.RESTART),
    *(Kind.ARBITER_REBOOT, Kind.ARBITER_EMPTY_DISK, Kind.IP_MOVE, Kind.DAMAGED_COPY, *NFS_KINDS),
)
#: Leaks show only in a daemon that lives long. So one daemon is spared for this many bursts. The last of them
#: has a blackout, and then it is the next daemon's turn.
SPARED_BURSTS: Final = 16
#: Among other faults, a session that the agent's failure has cost would go unnoticed. So these two of each
#: `SPARED_BURSTS` have only faults of the agent: alone, and while a node loses power.
AGENT_BURST, AGENT_FAILOVER_BURST = 3, 4
#: For the same reason these have only everyday events, one after the other.
EVERYDAY_BURSTS: Final = (6, 9, 13)
#: These have a fault of one node twice, the second time beside a standing fault of all nodes.
STANDING_BURSTS: Final = (2, 5, 8, 11)
_ANY: Final = frozenset(Kind) - {Kind.PROMOTION}
#: With two sites, the bursts draw from these in turn.
_SITE_TURNS: Final = (WAN_KINDS, _ANY, {Kind.PROMOTION}, {Kind.WAN_BLIP}, _ANY, _ANY)
#: `lost_s` is this much longer than PauseTolerance.
LOST_MARGIN_S: Final = 2.0
#: Durations, as multiples of the time after which a silent node is lost.
_SHORT, _LONG = (0.3, 0.7), (1.05, 1.3, 2.0)
#: The cluster takes so much longer to act on the failure of a part.
_STRETCH: Final = {
    **dict.fromkeys((Kind.STORAGE_CUT, Kind.DEAD_PUBLIC_PORT, Kind.LOSSY_PORT, Kind.STUCK_SMBD), 3),
    Kind.CONTROLLER_OUTAGE: 4,
    Kind.ARBITER_SLOW_DISK: 2,
    # The administrator needs time to revoke rights while the remote site is left out.
    **dict.fromkeys((Kind.WAN_CUT, Kind.WAN_ONE_WAY_CUT, Kind.WAN_LOSS), 2),
    **dict.fromkeys((Kind.DEAD_SWITCH, Kind.DEAD_DISK, Kind.ARBITER_READ_ONLY, *AGENT_KINDS), 2),
}


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault of a burst.

    It begins with the burst's recovery number `recovery`, or after `delay_s` if that comes first or
    `recovery` is 0. `peer` is the other end of a link. `seed` decides the details. `event` is the name
    of an everyday event, which has its own duration.
    """

    kind: Kind
    host: str
    peer: str
    duration_s: float
    delay_s: float
    recovery: int
    seed: int
    event: str = ""

    def __str__(self) -> str:
        if self.event:
            return f"{self.kind} {self.event} ({self.host})"
        place = "" if self.kind in _HITS_ALL else f" {self.host}"
        if self.kind in (Kind.ONE_WAY_CUT, Kind.LINK_CUT):
            place += f" to {self.peer}"
        return f"{self.kind}{place}" + (f" for {self.duration_s:g} s" if self.duration_s else "")


@dataclass(frozen=True, slots=True)
class SurvivorPlan:
    """The faults of a burst of `Kind.SURVIVOR`. `host` is paused or loses power."""

    handicaps: Sequence[Handicap]
    outage: Outage
    host: str
    actions: Sequence[Action]


@dataclass(frozen=True, slots=True)
class PromotionPlan:
    """The faults of a burst of `Kind.PROMOTION`. `seed` decides the administrator's changes.

    `cut_s`: the WAN link is cut this long before the main site loses power, or not at all. `wait_s`: from
    then to the promotion. `boots_cut_off`: the old nodes boot before the WAN link is repaired.
    """

    cut_s: float
    wait_s: float
    boots_cut_off: bool
    seed: int


def plan_burst(
    seed: int,
    number: int,
    hosts: Sequence[str],
    kinds: Collection[Kind],
    lost_s: float,
    events: Sequence[str] = (),
) -> list[Fault]:
    """Return the three to five faults of a burst. `lost_s`: after this time a silent node is lost.

    events: the names from which `Kind.EVERYDAY` draws.
    """
    random = Random(f"{seed}/{number}")
    kinds = set(kinds) - {Kind.STANDING, Kind.SURVIVOR, Kind.PROMOTION}
    fault_kinds = set(kinds) - {Kind.EVERYDAY}
    if Kind.EVERYDAY in kinds and events and (number % SPARED_BURSTS in EVERYDAY_BURSTS or not fault_kinds):
        return _plan_events(random, hosts, events)
    mixing = [name for name in events if EVENTS[name].in_soak is InSoak.ALWAYS]
    if not mixing:
        kinds = fault_kinds
    spared = hosts[(number - 1) // SPARED_BURSTS % len(hosts)]
    faults: list[Fault] = []
    for kind in _choose_kinds(random, number % SPARED_BURSTS, kinds):
        host = random.choice([each for each in hosts if each != spared or kind not in _ENDS_DAEMON])
        peer = random.choice([each for each in hosts if each != host])
        duration_s = lost_s * random.choice(_SHORT + _LONG if faults else _LONG) + random.random()
        duration_s *= 0 if kind in _INSTANT else _STRETCH.get(kind, 1)
        if kind is Kind.WAN_BLIP:
            duration_s = (lost_s - LOST_MARGIN_S) * random.uniform(0.2, 0.8)
        recovery = random.choice((0, 0, 1, 1, 1, 2)) if faults else 0
        delay_s = (recovery + 0.3) * lost_s if recovery else random.uniform(0, lost_s) * bool(faults)
        event = random.choice(mixing) if kind is Kind.EVERYDAY else ""
        faults.append(
            Fault(kind, host, peer, round(duration_s, 1), delay_s, recovery, random.getrandbits(32), event)
        )
    return faults


def plan_standing(
    seed: int,
    number: int,
    hosts: Sequence[str],
    kinds: Collection[Kind],
    pairs: Sequence[tuple[StandingFault, NodeFault]],
) -> tuple[StandingFault, NodeFault, str] | None:
    """Return the two faults of a burst and the node of the second; None if `plan_burst` has its faults."""
    if Kind.STANDING not in kinds or (len(kinds) > 1 and number % SPARED_BURSTS not in STANDING_BURSTS):
        return None
    random = Random(f"{seed}/{number}")
    spared = hosts[(number - 1) // SPARED_BURSTS % len(hosts)]
    host = random.choice([each for each in hosts if each != spared])
    # The pairs take turns, so that a short soak has different ones.
    ordered = Random(seed).sample(pairs, len(pairs))
    turn = (
        number if len(kinds) == 1 else sum(each % SPARED_BURSTS in STANDING_BURSTS for each in range(number))
    )
    return *ordered[turn % len(ordered)], host


def share_turns(number: int, kinds: Collection[Kind]) -> tuple[int, Collection[Kind]]:
    """Give each odd burst to `Kind.SURVIVOR`. Returns a burst's number among its like, and its kinds."""
    others = set(kinds) - {Kind.SURVIVOR}
    if Kind.SURVIVOR not in kinds or not others:
        return number, kinds
    return (number + 1) // 2, {Kind.SURVIVOR} if number % 2 else others


def plan_survivor(
    seed: int, number: int, hosts: Sequence[str], handicaps: Collection[Handicap]
) -> SurvivorPlan:
    """Return the faults of a burst for two nodes. handicaps: those that the cluster can have."""
    turn = number - 1
    slow_disks = sorted(set(handicaps) - {Handicap.DEAD_FENCE_DEVICE})
    chosen = [_in_turn(f"{seed}/disk", turn, [None, *slow_disks])]
    if Handicap.DEAD_FENCE_DEVICE in handicaps:
        chosen.append(_in_turn(f"{seed}/device", turn, [None, Handicap.DEAD_FENCE_DEVICE]))
    return SurvivorPlan(
        [each for each in chosen if each],
        _in_turn(f"{seed}/outage", turn, list(Outage)),
        Random(f"{seed}/{number}").choice(hosts),
        [_in_turn(f"{seed}/action", each, list(Action)) for each in (2 * turn, 2 * turn + 1)],
    )


def site_turn(number: int, kinds: Collection[Kind]) -> Collection[Kind]:
    """Return the kinds of a burst. Without faults of sites among them, these are all."""
    if SITE_KINDS.isdisjoint(kinds):
        return kinds
    turns = [both for each in _SITE_TURNS if (both := set(kinds).intersection(each))]
    return turns[(number - 1) % len(turns)]


def plan_promotion(seed: int, number: int, kinds: Collection[Kind], lost_s: float) -> PromotionPlan:
    """Return the faults of a burst. Of two promotions, one has each variant. kinds: those of the soak."""
    random = Random(f"{seed}/{number}")
    turn = sum(Kind.PROMOTION in site_turn(each, kinds) for each in range(1, number))
    is_cut = _in_turn(f"{seed}/cut", turn, [False, True])
    return PromotionPlan(
        round(lost_s * random.choice(_SHORT + _LONG), 1) if is_cut else 0,
        lost_s * random.choice(_LONG),
        _in_turn(f"{seed}/boot", turn, [False, True]),
        random.getrandbits(32),
    )


def is_harmless(faults: Sequence[Fault]) -> bool:
    """Return whether a burst has only faults that may cost no session if they come one after the other."""
    return is_everyday(faults) or all(each.kind is Kind.WAN_BLIP for each in faults)


def is_everyday(faults: Sequence[Fault]) -> bool:
    """Return whether a burst has nothing but everyday events."""
    return all(each.kind is Kind.EVERYDAY for each in faults)


def undisturbed_hosts(faults: Sequence[Fault], hosts: Sequence[str], remote: str = "") -> list[str]:
    """Return the nodes whose clients have to keep their sessions in a burst. remote: the remote node."""
    others = [each for each in faults if each.kind not in AGENT_KINDS]
    if not others or is_harmless(faults):
        return list(hosts)
    if all(each.kind in WAN_KINDS for each in others):
        return [host for host in hosts if host != remote]
    if [each.kind for each in others] == [Kind.POWER_LOSS]:
        # The clients of a remote node connect again if the leader changes.
        return [host for host in hosts if host not in (others[0].host, remote)]
    return []


def _in_turn(seed: str, turn: int, items: Sequence[_T]) -> _T:
    """Draw each item once before any is repeated, so that a short soak has them all."""
    cycle, index = divmod(turn, len(items))
    return Random(f"{seed}/{cycle}").sample(items, len(items))[index]


def _plan_events(random: Random, hosts: Sequence[str], events: Sequence[str]) -> list[Fault]:
    faults = []
    for name in random.sample(events, min(len(events), random.randint(3, 5))):
        host, peer = random.sample(hosts, 2)
        faults.append(Fault(Kind.EVERYDAY, host, peer, 0, 0, 0, random.getrandbits(32), name))
    return faults


def _choose_kinds(random: Random, turn: int, kinds: Collection[Kind]) -> list[Kind]:
    openers = [each for each in _OPENERS if each in kinds]
    agent_kinds = AGENT_KINDS.intersection(kinds)
    if agent_kinds and turn == AGENT_BURST:
        openers, kinds = [], agent_kinds
    elif agent_kinds and turn == AGENT_FAILOVER_BURST and Kind.POWER_LOSS in kinds:
        openers, kinds = [Kind.POWER_LOSS], agent_kinds
    count = random.randint(3, 5)
    chosen = [_choose(random, openers or kinds)]
    chosen += [_choose(random, kinds) for _ in range(count - 1)]
    if turn == 0 and Kind.BLACKOUT in kinds:
        chosen[-1] = Kind.BLACKOUT
    return chosen


def _choose(random: Random, kinds: Collection[Kind]) -> Kind:
    ordered = sorted(kinds)
    weights = [_WEIGHTS[each] for each in ordered]
    return random.choices(ordered, weights if any(weights) else None)[0]
