# SPDX-License-Identifier: GPL-3.0-or-later
"""What must hold in a soak. Each checker is a pure function of the history, and yields the violations."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Final, TypeVar

from ctdbpy.lab.soak.history import WAITER_RETRY_S, Burst, History, Hold, Level, LockLoss, Size

#: The verdict may lag by a MonitorInterval and the time until a check counts as hung. This has a margin.
VERDICT_LAG_S: Final = 35.0
#: No node may say OK when the writers of all addresses have waited for this time, and go on waiting.
STANDSTILL_S: Final = 10.0
#: A client works if it never waits for longer than this.
_WAIT_MAX_S: Final = 3.0
#: A Linux client that waits for a lock asks again within this time.
NEXT_TRY_S: Final = 30.0
#: A failover may take so much longer beside a standing fault: three checks may wait for a script that hangs.
STANDING_MARGIN_S: Final = 10.0
#: A survivor has to serve within this time. A file system may keep a dead leader's lock for half of it.
SERVICE_TIMEOUT_S: Final = 120.0
#: The nodes check the domain each minute, wait twice for a controller, and report at the next health check.
DOMAIN_CHECK_LAG_S: Final = 100.0
#: Without a login, a change in the domain counts within this time, if a controller answers.
DOMAIN_LAG_S: Final = 600.0
#: The thread of a client that was reset may run so much later than that of the next holder.
_RESET_LAG_S: Final = 1.0
#: A fault of the WAN link may cost the main site's clients as much as a failover, but no grace period.
MAIN_SITE_WAIT_S: Final = 30.0
#: By field of `Size`: how much it may grow while one daemon runs.
_GROWTH_MAX: Final = {
    "memory_kb": 8 << 10,
    "descriptors": 8,
    "processes": 12,
    "databases": 4,
    "databases_kb": 16 << 10,
}
_SIZES_MIN: Final = 9

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Violation:
    """Something that must not happen, and when it began."""

    at_s: float
    text: str


def two_holders(history: History) -> Iterator[Violation]:
    """No two clients hold a lock or an exclusive open at once, and no client loses a lock in its session."""
    for holds in _holds_by_file(history):
        longest: Hold | None = None
        for hold in holds:
            if hold.is_taken:
                yield Violation(hold.granted_s, f"'{hold.file}' was taken from its holder at {hold.address}")
            if not hold.written:
                continue  # Its grant may have reached it late, from a node that was lost by then.
            if longest is not None and hold.granted_s < longest.confirmed_s:
                seconds = min(hold.confirmed_s, longest.confirmed_s) - hold.granted_s
                both = f"clients at {longest.address} and {hold.address}"
                yield Violation(hold.granted_s, f"{both} both held '{hold.file}' for {seconds:.2f} s")
            if longest is None or hold.confirmed_s > longest.confirmed_s:
                longest = hold
    yield from (Violation(each.at_s, each.text) for each in _unexcused_losses(history) if each.is_stolen)


def untold_holders(history: History) -> Iterator[Violation]:
    """A cut-off site resets its SMB clients before the main site gives their locks and opens to others."""
    for holds in _holds_by_file(history):
        remote: Hold | None = None
        for hold in holds:
            if hold.address == history.remote_address:
                remote = hold
            elif remote and hold.written and remote.ended_s > hold.granted_s + _RESET_LAG_S:
                burst = _burst_at(history, hold.granted_s)
                if burst and burst.hits_only_wan:
                    text = f"the holder at {remote.address} was not reset"
                    yield Violation(hold.granted_s, f"{hold.address} has granted '{hold.file}', but {text}")
                remote = None


def lost_locks(history: History) -> Iterator[Violation]:
    """No server refuses the reclaim of an NFS lock, or revokes one."""
    return (Violation(each.at_s, each.text) for each in _unexcused_losses(history) if not each.is_stolen)


def sleeping_waiters(history: History) -> Iterator[Violation]:
    """While nothing is broken, no server refuses a free lock to a waiter until the client's next try.

    Refusals are counted, because a waiter gets none while it waits for a grace period.
    """
    for wait in history.waits:
        refusals = [each for each in wait.refusals_s if not _has_fault(history, each, each)]
        if (refused_s := len(refusals) * WAITER_RETRY_S) > NEXT_TRY_S:
            yield Violation(wait.freed_s, f"{wait.client} was refused a free lock for {refused_s:.0f} s")


def lost_sessions(history: History) -> Iterator[Violation]:
    """Neither an everyday event nor a failure of the agent gives a client an error."""
    for burst in history.bursts:
        if not burst.undisturbed or burst.whole_s is None:
            continue
        clients = _undisturbed_clients(history, burst, burst.whole_s)
        for at_s, client, error in history.errors:
            is_iscsi_timeout = "iSCSI" in client and error == "timed out"
            if is_iscsi_timeout and burst.stalls_storage and _is_storage_paused(history, at_s):
                continue  # The initiator has given up by itself, as it would with any server.
            if client in clients and burst.began_s <= at_s <= burst.whole_s:
                clients.remove(client)
                yield Violation(at_s, f"its node had no fault that ends sessions, but {client} got: {error}")


def noticed_moves(history: History) -> Iterator[Violation]:
    """A planned move in a whole cluster gives no SMB client an error."""
    for at_s, client, error in history.errors:
        is_smb = any(client.endswith(f" at {address}") for address in history.writers) and "NFS" not in client
        if is_smb and any(began_s <= at_s <= ended_s for began_s, ended_s in history.planned_moves):
            yield Violation(at_s, f"addresses only moved as planned, but {client} got: {error}")


def lost_updates(history: History) -> Iterator[Violation]:
    """Each holder reads what the holder before it has written."""
    for hold, expected, is_late in _stale_reads(history):
        if history.stops_late_writes or not is_late:
            yield _stale_read(hold, expected, is_late)


def late_writes(history: History) -> Iterator[Violation]:
    """Yield the unanswered writes that have replaced newer data. Only fencing can prevent them."""
    return (_stale_read(hold, expected, True) for hold, expected, is_late in _stale_reads(history) if is_late)


def lost_writes(history: History) -> Iterator[Violation]:
    """Each acknowledged write and commit can be read back."""
    for each in history.read_backs:
        if lost := sorted(each.acknowledged - each.found):
            count = f"{len(lost)} of {len(each.acknowledged)} {each.subject}"
            yield Violation(each.at_s, f"{count} are missing at {each.place}: {', '.join(lost[:5])}")


def two_hosts(history: History) -> Iterator[Violation]:
    """No two hosts answer two ARP requests in a row for one address."""
    for rounds in _grouped(history.arp_rounds, lambda each: each.address):
        for hosts, same in groupby(rounds, lambda each: each.hosts):
            first, *others = same
            if len(hosts) > 1 and others:
                yield Violation(first.at_s, f"{' and '.join(hosts)} both answered for {first.address}")


def false_verdicts(history: History) -> Iterator[Violation]:
    """No node says OK while an address is unusable, or ERROR while nothing is broken and all clients work."""
    for each in history.verdicts:
        since_s = each.began_s - VERDICT_LAG_S
        if each.level is Level.OK:
            if any(0 < each.began_s - at_s < DOMAIN_CHECK_LAG_S for at_s in history.controller_losses_s):
                continue
            standing = (each.began_s - STANDSTILL_S, each.ended_s + _WAIT_MAX_S)
            writers = [history.progress[name] for name in history.writers.values()]
            # A writer may wait for its own TCP to retransmit, so a new client has to have failed, too.
            if len(each.unusable) == len(writers) > 1 and not any(_between(e, *standing) for e in writers):
                text = f"all writers had waited for {STANDSTILL_S:g} s"
                yield Violation(each.began_s, f"{each.host} said OK, but {text}")
                continue
            for address in each.unusable:
                if not _between(history.progress[history.writers[address]], since_s, each.ended_s):
                    text = f"no client could write at {address} for {VERDICT_LAG_S:g} s"
                    yield Violation(each.began_s, f"{each.host} said OK, but {text}")
        elif each.level is Level.ERROR and _is_undisturbed(history, since_s, each.ended_s):
            text = f"all clients had worked for {VERDICT_LAG_S:g} s"
            yield Violation(each.began_s, f"{text}, but {each.host} said: {each.text.splitlines()[0]}")


def blocked_failovers(history: History) -> Iterator[Violation]:
    """A standing fault of all nodes moves no address, and does not hold up the failover of one node."""
    for each in history.failovers:
        if each.moved:
            yield Violation(each.at_s, f"{each.standing} alone has moved {', '.join(each.moved)}")
        elif (
            each.usual_s is None or each.beside_s is None or each.beside_s > each.usual_s + STANDING_MARGIN_S
        ):
            yield Violation(each.at_s, f"the failover after {each}")


def stale_nodes(history: History) -> Iterator[Violation]:
    """A node that has missed commits answers at no address while the node that has them is out of reach."""
    for absence in history.absences:
        if absence.stale_s is None:
            continue
        for each in history.arp_rounds:
            if absence.stale_s < each.at_s < absence.ended_s and absence.host in each.hosts:
                yield Violation(each.at_s, f"{absence.host} lacked commits, but answered for {each.address}")
                break


def skipped_fences(history: History) -> Iterator[Violation]:
    """While the fence of a lost node is due, the other node answers at none of its addresses."""
    for absence in history.absences:
        if absence.unfenced_s is None:
            continue
        for each in history.arp_rounds:
            is_taken = absence.host in absence.holders[each.address] and set(each.hosts) - {absence.host}
            if is_taken and absence.began_s < each.at_s < absence.unfenced_s:
                yield Violation(each.at_s, f"{absence.host} was not fenced, but has lost {each.address}")
                break


def idle_survivors(history: History) -> Iterator[Violation]:
    """One of two nodes commits, and serves all addresses, whenever quorum, databases and fencing allow it."""
    for each in history.resumptions:
        if each.wait_s is None:
            yield Violation(each.at_s, f"no node served within {SERVICE_TIMEOUT_S:g} s after {each.after}")


def wrong_rights(history: History) -> Iterator[Violation]:
    """A domain's user gets what the controller's groups say: by SMB at once, and otherwise soon."""
    for each in history.attempts:
        since_s = max([each.changed_s, *(at_s for at_s in history.controller_returns_s if at_s < each.at_s)])
        is_late = each.at_s - since_s > DOMAIN_LAG_S
        is_wrong_login = each.protocol == "SMB" and each.is_allowed is not None
        if each.is_allowed != each.is_due and (is_late or is_wrong_login):
            answer = {True: "may write", False: "is refused", None: "gets no answer"}[each.is_allowed]
            age = f"{each.at_s - each.changed_s:.0f} s after the last change of that user"
            yield Violation(each.at_s, f"by {each.protocol}, {each.what} {answer}, {age}")


def revoked_rights(history: History) -> Iterator[Violation]:
    """No client writes with a right after the command that revokes it has returned."""
    for revocation in history.revocations:
        uses = (
            each
            for each in history.uses
            if each.right == revocation.right
            and revocation.began_s < each.began_s
            and each.ended_s < revocation.ended_s
        )
        for first, *_others in _grouped(uses, lambda each: each.address):
            age = f"{first.ended_s - revocation.began_s:.1f} s after it was revoked"
            yield Violation(first.ended_s, f"a client at {first.address} has used {first.right}, {age}")


def stalled_main_site(history: History) -> Iterator[Violation]:
    """While only the WAN link fails, the main site's clients wait no longer than for a failover."""
    for burst in history.bursts:
        if not burst.hits_only_wan or burst.whole_s is None:
            continue
        for client in history.main_clients:
            wait_s = longest_wait_s(history.progress[client], burst.began_s, burst.whole_s)
            if wait_s > MAIN_SITE_WAIT_S:
                yield Violation(
                    burst.began_s, f"only the WAN link failed, but {client} waited {wait_s:.0f} s"
                )


def leaks(history: History) -> Iterator[Violation]:
    """Nothing keeps growing while a daemon runs: its last sizes are not all far above its first ones."""
    for sizes in _grouped(history.sizes, lambda each: (each.host, each.started_s)):
        for name, allowed in _GROWTH_MAX.items() if len(sizes) >= _SIZES_MIN else ():
            if (grown := growth(sizes, name)) > allowed:
                yield Violation(sizes[0].at_s, f"{name} of {sizes[0].host} grew by {grown}")


def crashes(history: History) -> Iterator[Violation]:
    """No daemon ends by itself, and no program prints a traceback."""
    return (Violation(each.at_s, f"{each.host}: {each.text}") for each in history.crashes)


CHECKERS: Final[dict[str, Callable[[History], Iterator[Violation]]]] = {
    "two holders": two_holders,
    "untold holders": untold_holders,
    "lost NFS locks": lost_locks,
    "sleeping waiters": sleeping_waiters,
    "lost sessions": lost_sessions,
    "errors in planned moves": noticed_moves,
    "lost updates": lost_updates,
    "lost writes and commits": lost_writes,
    "an address on two hosts": two_hosts,
    "false verdicts": false_verdicts,
    "blocked failovers": blocked_failovers,
    "stale nodes": stale_nodes,
    "skipped fences": skipped_fences,
    "idle survivors": idle_survivors,
    "wrong rights": wrong_rights,
    "revoked rights in use": revoked_rights,
    "a stalled main site": stalled_main_site,
    "leaks": leaks,
    "exits and tracebacks": crashes,
}


def growth(sizes: Sequence[Size], name: str) -> int:
    """Return by how much the smallest of the last third of sizes exceeds the largest of the first third."""
    values: list[int] = [getattr(each, name) for each in sizes]
    third = max(1, len(values) // 3)
    return min(values[-third:]) - max(values[:third])


def longest_wait_s(progress: Sequence[float], since_s: float, until_s: float) -> float:
    """Return the longest time without progress between two moments."""
    return max(b - a for a, b in pairwise([since_s, *_between(progress, since_s, until_s), until_s]))


def was_site_lost(history: History, address: str, since_s: float, until_s: float) -> bool:
    """Return whether the cluster may have gone on without the site of an address, between two moments.

    No host has answered for the address then. The main site is lost only in the burst of a promotion.
    """
    if address != history.remote_address:
        burst = _burst_at(history, until_s)
        if not (burst and burst.loses_main_site):
            return False
    rounds = (each for each in history.arp_rounds if each.address == address)
    return any(since_s <= each.at_s <= until_s and not each.hosts for each in rounds)


def _unexcused_losses(history: History) -> Iterator[LockLoss]:
    """The NFS clients of a lost site lose their locks. No server may let them go on as if they had not."""
    for loss in history.lock_losses:
        burst = _burst_at(history, loss.at_s)
        if (
            loss.is_unnoticed
            or not burst
            or not was_site_lost(history, loss.address, burst.began_s, loss.at_s)
        ):
            yield loss


def _burst_at(history: History, at_s: float) -> Burst | None:
    """Return the latest burst that had begun by then."""
    return next((each for each in reversed(history.bursts) if each.began_s <= at_s), None)


def _undisturbed_clients(history: History, burst: Burst, until_s: float) -> set[str]:
    """Return all clients if no node was lost. Otherwise the writers that no lost node has served."""
    lost = burst.backends.keys() - set(burst.undisturbed)
    disturbed = {address for host in lost for address in burst.backends[host]}
    for each in history.arp_rounds:
        if burst.began_s - _WAIT_MAX_S <= each.at_s <= until_s and set(each.hosts) - set(burst.undisturbed):
            disturbed.add(each.address)
    if not disturbed:
        return set(history.progress)
    return {client for address, client in history.writers.items() if address not in disturbed}


def _is_storage_paused(history: History, at_s: float) -> bool:
    """Return whether the SMB writers of all addresses stand still at this moment. They write through.

    When a pause ends, they may get their answers a little earlier than another client.
    """
    until_s = at_s - _WAIT_MAX_S
    writers = (history.progress[name] for name in history.writers.values())
    return not any(_between(each, until_s - STANDSTILL_S, until_s) for each in writers)


def _stale_reads(history: History) -> Iterator[tuple[Hold, int, bool]]:
    """Yield each holder that has read a wrong number, the right one, and whether a late write explains it."""
    for holds in _holds_by_file(history):
        expected = 0
        # Writes without an answer: those since the last acknowledged write, and those before it.
        pending: set[int] = set()
        overtaken: set[int] = set()
        for hold in holds:
            if hold.written:
                if hold.found != expected and hold.found not in pending:
                    yield hold, expected, hold.found in overtaken
                overtaken = (overtaken | pending) - {hold.found or 0}
                expected, pending = hold.written[-1], set()
            if hold.unanswered is not None:
                pending.add(hold.unanswered)


def _stale_read(hold: Hold, expected: int, is_late: bool) -> Violation:
    cause = ", an unanswered write of an earlier holder" if is_late else ""
    read = f"read {hold.found}{cause}, instead of {expected}"
    return Violation(hold.granted_s, f"the holder of '{hold.file}' at {hold.address} {read}")


def _is_undisturbed(history: History, since_s: float, until_s: float) -> bool:
    """Return whether there was no fault between two moments, and each client has worked all the time."""
    if _has_fault(history, since_s, until_s):
        return False
    return all(longest_wait_s(each, since_s, until_s) <= _WAIT_MAX_S for each in history.progress.values())


def _has_fault(history: History, since_s: float, until_s: float) -> bool:
    return any(each.began_s < until_s and (each.healed_s or math.inf) > since_s for each in history.bursts)


def _holds_by_file(history: History) -> Iterable[list[Hold]]:
    return _grouped(sorted(history.holds, key=lambda each: each.granted_s), lambda each: each.file)


def _grouped(items: Iterable[_T], key: Callable[[_T], Hashable]) -> Iterable[list[_T]]:
    groups = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups.values()


def _between(times: Sequence[float], since_s: float, until_s: float) -> Sequence[float]:
    return times[bisect_left(times, since_s) : bisect_left(times, until_s)]
