# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes: the checker that is responsible for each must notice it.

`./dev mutants` tries them all, and the reverted fixes. To add one, write a function in `mistakes.py`, and
a row in `TABLE` with the faults that expose the mistake and the checkers that may notice it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from ctdbpy.sim.checkers.invariants import Violation
from ctdbpy.sim.runs import run
from ctdbpy.wire.tunables import Tunables
from tests.simulation import (
    arbiter_mistakes,
    directory_mistakes,
    forwarding_mistakes,
    history_mistakes,
    mistakes,
    path_mistakes,
    shrinking_mistakes,
    site_mistakes,
    survivor_mistakes,
)
from tests.simulation.reverted_fixes import FIXES, STALE_NAME

SEEDS = 30
_NETWORK = ("partition", "isolate", "cut", "revive")
_OUT_AND_DEAD = ("isolate", "long_pause", "power", "restart", "revive")
_FREEZES = ("long_pause", "isolate", "power", "revive")
_CHANGES = ("resize_in_trouble", "lock_lost", "isolate", "restart")
_TWO_SIDES = ("MinorityStops", "NoLostWrites", "DurableTransactions")
_RIVALS = (*_TWO_SIDES, "OneLeader", "StaleNodesWait")
_TWO_OWNERS = ("OneDmaster", "NoLostWrites", "RsnRises")
_DIVERGING = ("blackout", "accept_stale", "isolate", "lock_lost", "revive")
_UNDONE = ("StaleNodesWait", "NothingVanishes", "DurableTransactions")
_STALE_WINS = ("DurableTransactions", "StaleNodesWait")
_DEATHS = ("crash", "power", "restart", "recover", "revive")


@dataclass(frozen=True, slots=True)
class Mutant:
    """A mistake, the faults that expose it, and the checkers that have to notice it."""

    name: str
    patch: Callable[[pytest.MonkeyPatch], None]
    checkers: tuple[str, ...]
    faults: tuple[str, ...] = _DEATHS
    nodes: int = 3
    addresses: int = 0
    fencing: bool = False
    watchdogs: bool = False
    disks: bool = False
    resizing: bool = False
    majority: bool = False
    odd_locks: bool = False
    #: The first seed. Set if the seeds before it do not expose the mistake.
    first: int = 1
    #: One node is bad in this way, and no other fault happens.
    bad: str = ""
    remote: int = 0
    nesting: bool = False
    pushes: bool = False
    locks: bool = False
    files: bool = False
    opens: bool = False
    arbiter: bool = False
    second_path: bool = False
    survivors: bool = False
    standing: str = ""
    pause_tolerance_s: int = 0
    smb: bool = False

    def apply(self, patch: pytest.MonkeyPatch) -> None:
        """Make the mistake, in nodes that do not check themselves."""
        mistakes.without_invariants(patch)
        self.patch(patch)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for a mutant: the checker that noticed it, and the seed. `checker` is empty if none did."""

    mutant: Mutant
    checker: str
    seed: int
    text: str

    @property
    def is_killed(self) -> bool:
        return self.checker in self.mutant.checkers and not STALE_NAME.search(self.text)


def hunt(mutant: Mutant) -> Verdict:
    """Run seeds with the mistake in place until one of its checkers notices it."""
    noticed = Verdict(mutant, "", 0, "nobody noticed")
    for seed in range(mutant.first, mutant.first + SEEDS):
        with pytest.MonkeyPatch.context() as patch:
            try:
                mutant.apply(patch)
                run(
                    seed,
                    nodes=mutant.nodes,
                    remote=mutant.remote,
                    only=mutant.faults,
                    addresses=mutant.addresses,
                    fencing=mutant.fencing,
                    watchdogs=mutant.watchdogs,
                    disks=mutant.disks,
                    resizing=mutant.resizing,
                    majority=mutant.majority,
                    odd_locks=mutant.odd_locks,
                    bad=mutant.bad,
                    nesting=mutant.nesting,
                    pushes=mutant.pushes,
                    locks=mutant.locks,
                    files=mutant.files,
                    opens=mutant.opens,
                    arbiter=mutant.arbiter,
                    second_path=mutant.second_path,
                    survivors=mutant.survivors,
                    standing=mutant.standing,
                    pause_tolerance_s=mutant.pause_tolerance_s,
                    smb=mutant.smb,
                )
            except Violation as violation:
                noticed = Verdict(mutant, violation.checker, seed, str(violation))
                if noticed.is_killed:
                    return noticed
            except (NameError, AttributeError, ImportError) as error:
                return Verdict(mutant, "", seed, f"the mutant is outdated: {error!r}")
    return noticed


TABLE: tuple[Mutant, ...] = (
    Mutant(
        "nobody waits before it is taken back", mistakes.nobody_waits, ("OthersKeepServing",), bad="flaps"
    ),
    Mutant(
        "who spoils a recovery is asked again",
        mistakes.who_spoils_a_recovery_is_asked_again,
        ("OthersKeepServing",),
        bad="full_disk",
    ),
    Mutant(
        "a member with a full disk is asked again",
        mistakes.a_member_with_a_full_disk_is_asked_again,
        ("OthersKeepServing",),
        bad="disk_fills",
    ),
    Mutant("a merge keeps the first copy", mistakes.merge_keeps_the_first, ("NoLostWrites",)),
    Mutant(
        "a push says stored, and stores nothing", mistakes.push_stores_nothing, ("NoLostWrites", "OneDmaster")
    ),
    Mutant("a node goes without ranges", mistakes.a_node_goes_without_ranges, ("OneLmaster",), files=True),
    Mutant("ranges end before their generation", mistakes.ranges_end_early, ("OneLmaster",), files=True),
    Mutant(
        "a remote node goes without ranges",
        mistakes.a_remote_node_goes_without_ranges,
        ("OneLmaster",),
        remote=1,
        files=True,
    ),
    *(
        Mutant(name, patch, checkers, faults, nodes=2, arbiter=True)
        for name, patch, checkers, faults in (
            ("both nodes get the vote", arbiter_mistakes.both_get_the_vote, ("OneVote",), ("cut",)),
            (
                "an arbiter's restart forgets the vote",
                arbiter_mistakes.a_restart_forgets_the_vote,
                ("OneVote",),
                ("cut", "arbiter_restart"),
            ),
            (
                "the holder counts a vote longer than the arbiter",
                arbiter_mistakes.the_holder_counts_longer,
                ("OneVote",),
                ("cut", "arbiter_cut"),
            ),
            (
                "the arbiter gets no roster",
                arbiter_mistakes.the_roster_is_not_recorded,
                _STALE_WINS,
                ("take_turns", "revive"),
            ),
            (
                "the arbiter's term stays",
                arbiter_mistakes.the_term_stays,
                _STALE_WINS,
                ("take_turns", "revive"),
            ),
            (
                "an arbiter with an empty disk votes",
                arbiter_mistakes.an_empty_disk_is_enrolled,
                _STALE_WINS,
                ("take_turns", "arbiter_empty_disk", "cut_from_both"),
            ),
        )
    ),
    *(
        Mutant(
            name, patch, (checker,), ("revive",), nodes=2, survivors=True, arbiter=arbiter, fencing=fencing
        )
        for name, patch, checker, arbiter, fencing in (
            (
                "a node that was left out takes over",
                survivor_mistakes.the_lock_tells_nothing,
                "LeftOutWaits",
                False,
                False,
            ),
            (
                "a stale node keeps the lock",
                survivor_mistakes.a_stale_node_keeps_the_lock,
                "SurvivorServes",
                False,
                False,
            ),
            (
                "each repeat needs a write",
                survivor_mistakes.each_repeat_needs_a_write,
                "SurvivorServes",
                True,
                False,
            ),
            (
                "a restart forgets a fence",
                survivor_mistakes.a_restart_forgets_the_fence,
                "FenceSurvivesRestart",
                True,
                True,
            ),
        )
    ),
    Mutant("stale copies count", mistakes.stale_copies_count, ("NoLostWrites",), _OUT_AND_DEAD),
    Mutant("a push leaves out a node", mistakes.push_leaves_out_a_node, ("NoLostPushes",), pushes=True),
    Mutant(
        "a recovery ignores pushed copies", mistakes.recovery_ignores_copies, ("NoLostPushes",), pushes=True
    ),
    Mutant(
        "unreachable means dead",
        mistakes.unreachable_means_dead,
        ("OneLockHolder",),
        ("isolate", "cut"),
        addresses=3,
        locks=True,
    ),
    Mutant("an answer is lost", mistakes.answer_is_lost, ("ClientsAnswered",), ("recover",)),
    *(
        Mutant(patch.__name__.replace("_", " "), patch, ("NoDeadlock",), ("slow",), nesting=True)
        for patch in (
            mistakes.calls_wait_for_the_whole_recovery,
            mistakes.commits_wait_for_the_whole_recovery,
        )
    ),
    Mutant("a recovery never ends", mistakes.recovery_never_ends, ("Converges",)),
    Mutant(
        "a client takes what is not its",
        mistakes.client_takes_what_is_not_its,
        ("OneDmaster", "NoLostWrites"),
    ),
    Mutant("a record's rsn stays as it moves", mistakes.rsn_stays, ("RsnRises",)),
    Mutant("the end of a lease is ignored", mistakes.lease_is_ignored, ("MinorityStops",), _NETWORK),
    Mutant("a minority may lead", mistakes.minority_may_lead, ("MajorityOnly",), ("long_pause", "power")),
    *(
        Mutant(
            f"{name} with the default tolerance",
            patch,
            (checker,),
            faults,
            fencing=fencing,
            pause_tolerance_s=Tunables().pause_tolerance,
        )
        for name, patch, checker, faults, fencing in (
            ("a lease never ends", mistakes.lease_is_ignored, "MinorityStops", _NETWORK, False),
            ("a minority leads", mistakes.minority_may_lead, "MajorityOnly", ("long_pause", "power"), False),
            ("a minority fences", mistakes.a_minority_fences, "FencingNeedsQuorum", ("isolate",), True),
        )
    ),
    Mutant("everybody leads", mistakes.everybody_leads, ("OneLeader", "Converges"), _NETWORK),
    Mutant("a generation is used again", mistakes.generation_is_used_again, ("OneLeader",)),
    Mutant("the cluster lock is not taken", mistakes.lock_is_not_taken, ("LeaderHoldsLock",), _NETWORK, 2),
    Mutant(
        "calls are forgotten in a recovery", mistakes.calls_are_forgotten, ("ClientsAnswered", "Converges")
    ),
    Mutant("a ban never ends", mistakes.ban_never_ends, ("Converges",), ("disk_full",)),
    Mutant(
        "a failed commit is acknowledged",
        mistakes.failed_commit_is_acknowledged,
        ("DurableTransactions",),
        first=3,
    ),
    Mutant("a suspended node stays so", mistakes.suspended_for_ever, ("Converges",), _NETWORK),
    Mutant(
        "addresses outlive the lease",
        mistakes.addresses_outlive_the_lease,
        ("OneHost",),
        _NETWORK,
        addresses=6,
    ),
    Mutant(
        "sessions outlive a recovery without their node",
        mistakes.sessions_outlive_a_recovery_without_their_node,
        ("NoStaleSessions",),
        _NETWORK,
        addresses=6,
    ),
    Mutant(
        "who is left out keeps its lease",
        mistakes.who_is_left_out_keeps_its_lease,
        ("OneHost",),
        ("cut", "revive"),
        addresses=6,
    ),
    Mutant(
        "a refused address is offered again at once",
        mistakes.a_refused_address_is_offered_again_at_once,
        ("Converges",),
        ("revive",),
        2,
        addresses=6,
    ),
    Mutant(
        "addresses are never taken",
        mistakes.addresses_are_never_taken,
        ("Converges",),
        ("revive",),
        addresses=6,
    ),
    *(
        Mutant(
            patch.__name__.replace("_", " "),
            patch,
            ("NoHealthyClientCutOff",),
            ("shared_fault",),
            addresses=6,
        )
        for patch in (
            mistakes.an_old_good_result_counts,
            mistakes.an_old_bad_result_counts,
            mistakes.unhealthy_nodes_keep_no_address,
        )
    ),
    *(
        Mutant(
            patch.__name__.replace("_", " "),
            patch,
            ("SameFailover",),
            ("revive",),
            addresses=6,
            standing=standing,
        )
        for patch, standing in (
            (mistakes.only_a_faultless_node_is_better, "hangs_late"),
            (mistakes.a_check_ends_at_a_known_fault, "fails_early"),
        )
    ),
    Mutant(
        "strangers are believed",
        mistakes.strangers_are_believed,
        ("NoFalseExitReports",),
        ("forge", "revive"),
    ),
    Mutant("any caller is a node", mistakes.any_caller_is_a_node, _TWO_OWNERS, ("intrude", "revive")),
    Mutant("nobody is fenced", mistakes.nobody_is_fenced, ("FencedFirst",), _FREEZES, fencing=True),
    Mutant(
        "who is silent is harmless",
        mistakes.who_is_silent_is_harmless,
        ("FencedFirst",),
        _FREEZES,
        fencing=True,
    ),
    Mutant(
        "nobody remembers who serves",
        mistakes.nobody_remembers_who_serves,
        ("FencedFirst",),
        ("stop_and_pause", "revive"),
        fencing=True,
        first=73,
    ),
    Mutant(
        "fenced once is fenced for ever",
        mistakes.fenced_once_is_fenced_for_ever,
        ("FencedFirst",),
        ("pause_in_recovery", "revive"),
        fencing=True,
        first=40,
    ),
    Mutant(
        "an error is taken for a yes",
        mistakes.an_error_is_taken_for_a_yes,
        ("FencedFirst",),
        ("pause_in_recovery", "revive"),
        fencing=True,
        first=5,
    ),
    Mutant(
        "who is lost in a recovery is passed over",
        mistakes.who_is_lost_in_a_recovery_is_passed_over,
        ("FencedFirst",),
        ("stop_and_pause", "revive"),
        fencing=True,
        first=60,
    ),
    Mutant(
        "a leader that was paused fences",
        mistakes.a_leader_that_was_paused_fences,
        ("FencingNeedsQuorum",),
        _FREEZES,
        fencing=True,
        first=30,
    ),
    Mutant(
        "a fence command is never ended",
        mistakes.a_command_is_never_ended,
        ("NoLateFence",),
        ("pause_in_recovery", "revive"),
        fencing=True,
        first=18,
    ),
    Mutant(
        "a watchdog is always fed",
        mistakes.a_watchdog_is_always_fed,
        ("FencedFirst",),
        ("isolate_and_stall", "revive"),
        watchdogs=True,
        disks=True,
    ),
    Mutant(
        "a watchdog is expected to act at once",
        mistakes.a_watchdog_acts_at_once,
        ("FencedFirst",),
        ("long_pause", "revive"),
        watchdogs=True,
    ),
    Mutant(
        "a node says that it has given up, and serves",
        mistakes.a_node_says_that_it_has_given_up,
        ("FencedFirst",),
        ("isolate_and_stall", "revive"),
        fencing=True,
        disks=True,
    ),
    Mutant(
        "an old answer on the disk counts",
        mistakes.an_old_answer_on_the_disk_counts,
        ("FencedFirst",),
        ("lost_twice",),
        fencing=True,
        disks=True,
    ),
    Mutant(
        "all lose the disk, and each believes the others have it",
        mistakes.others_always_have_the_disk,
        ("DiskOutageKeepsAddresses",),
        ("disk_gone",),
        disks=True,
    ),
    Mutant(
        "a lock is never doubted",
        mistakes.a_lock_is_never_doubted,
        ("FencingNeedsQuorum",),
        ("long_pause", "isolate", "lock_lost"),
        2,
        fencing=True,
        first=102,
    ),
    *(
        Mutant(name, patch, checkers, faults, resizing=True)
        for name, patch, checkers, faults in (
            (
                "a deleted node has to agree",
                shrinking_mistakes.a_deleted_node_has_to_agree,
                ("Converges",),
                ("resize_absent",),
            ),
            (
                "the lock waits for absent nodes",
                shrinking_mistakes.the_lock_waits_for_absent_nodes,
                ("SurvivorServes",),
                ("resize_by_shutdowns",),
            ),
            (
                "a leaving node forgets the new quorum",
                shrinking_mistakes.a_leaving_node_forgets_the_new_quorum,
                _RIVALS,
                ("resize_by_shutdowns", "resize_return"),
            ),
            (
                "a forced quorum counts deleted nodes",
                shrinking_mistakes.a_forced_quorum_counts_deleted_nodes,
                ("SurvivorServes",),
                ("resize_by_force",),
            ),
            (
                "a removed node ignores the notice",
                shrinking_mistakes.a_removed_node_ignores_the_notice,
                _RIVALS,
                ("resize_by_force",),
            ),
            (
                "a removed node forgets the notice",
                shrinking_mistakes.a_removed_node_forgets_the_notice,
                _RIVALS,
                ("resize_by_force", "resize_return"),
            ),
        )
    ),
    Mutant(
        "the arbiter's survivor changes to its new peer in one step",
        shrinking_mistakes.a_successor_counts_at_once,
        ("Converges",),
        ("resize_replacing",),
        nodes=2,
        resizing=True,
        arbiter=True,
    ),
    Mutant(
        "a retiring node keeps its vote",
        shrinking_mistakes.a_retiring_node_keeps_its_vote,
        ("SurvivorServes",),
        ("resize_retiring",),
        nodes=2,
        resizing=True,
        majority=True,
    ),
    *(
        Mutant(name, patch, _TWO_SIDES, _CHANGES, 2, resizing=True, first=first)
        for name, patch, first in (
            ("each node goes by its own files", mistakes.each_node_goes_by_its_own_files, 1),
            ("the old rule is not asked", mistakes.the_old_rule_is_not_asked, 157),
            ("nodes that are away are not waited for", mistakes.nodes_that_are_away_are_not_waited_for, 223),
            ("who has no records yet counts", mistakes.who_has_no_records_yet_counts, 110),
        )
    ),
    Mutant("a node once refused stays so", mistakes.refused_for_ever, ("Converges",), ("upgrade", "revive")),
    Mutant(
        "a stopped node is not asked for its copies",
        mistakes.a_stopped_node_is_not_asked_for_its_copies,
        ("NoLostWrites",),
        ("stop", "revive"),
    ),
    Mutant(
        "who shuts down just ends", mistakes.who_shuts_down_just_ends, ("NoLostWrites",), ("leave", "revive")
    ),
    Mutant(
        "another lock is as good",
        mistakes.another_lock_is_as_good,
        ("Converges",),
        ("recover",),
        odd_locks=True,
    ),
    Mutant(
        "a leader is always right",
        mistakes.a_leader_is_always_right,
        ("Converges",),
        ("recover",),
        odd_locks=True,
        first=8,
    ),
    Mutant(
        "any disk has the lock",
        mistakes.any_disk_has_the_lock,
        ("LeaderHoldsLock", "NoLostWrites", "OneLeader"),
        ("unmount", "isolate"),
        2,
        odd_locks=True,
    ),
    Mutant(
        "a local lock need not be shown",
        mistakes.a_local_lock_need_not_be_shown,
        ("LeaderHoldsLock", *_TWO_SIDES),
        ("boot_unmounted",),
        2,
        odd_locks=True,
    ),
    Mutant(
        "a stalled lock is trusted",
        mistakes.a_stalled_lock_is_trusted,
        (*_TWO_SIDES, "OneDmaster"),
        ("lock_evicts", "isolate"),
        2,
    ),
    Mutant(
        "who is left out stays out",
        mistakes.who_is_left_out_stays_out,
        ("Converges",),
        ("recover",),
        odd_locks=True,
    ),
    Mutant(
        "a copy that loses is not kept",
        history_mistakes.a_copy_that_loses_is_not_kept,
        ("NothingVanishes",),
        _DIVERGING,
        2,
        first=197,
    ),
    *(
        Mutant(patch.__name__.replace("_", " "), patch, checkers, faults, nodes)
        for patch, checkers, faults, nodes in (
            (
                history_mistakes.kept_copies_are_not_reported,
                ("NothingVanishes",),
                ("foreign_disk", "revive"),
                3,
            ),
            (
                history_mistakes.the_highest_number_wins,
                ("MembersKeepTheirCopy", *_UNDONE),
                ("foreign_disk", "revive"),
                3,
            ),
            (history_mistakes.a_booted_node_does_not_wait, ("StaleNodesWait",), ("blackout",), 2),
            (history_mistakes.an_ancestor_is_kept, ("NoNeedlessCopies",), ("stop", "revive"), 3),
        )
    ),
    *(
        Mutant(patch.__name__.replace("_", " "), patch, checkers, faults, remote=1, first=first)
        for patch, checkers, faults, first in (
            (site_mistakes.remote_records_are_not_merged, ("NoLostWrites",), ("recover",), 1),
            (site_mistakes.a_remote_lease_is_not_waited_for, ("MinorityStops",), ("reject_line",), 1),
            (site_mistakes.commits_are_not_announced, ("FreshTransactions",), ("slow",), 5),
            (site_mistakes.a_remote_client_is_answered_early, ("MonotonicReads",), ("slow",), 1),
            (site_mistakes.a_read_is_answered_from_the_local_copy, ("LinearizableReads",), ("slow",), 1),
            (site_mistakes.lost_calls_are_not_repeated, ("ClientsAnswered",), ("cut_line",), 1),
            (
                site_mistakes.a_returning_node_keeps_its_packets,
                ("ClientsAnswered", *_TWO_OWNERS),
                ("cut_line",),
                1,
            ),
            (site_mistakes.a_returning_node_keeps_its_records, ("MinorityStops",), ("cut_line",), 1),
            (
                site_mistakes.a_new_leader_counts_shut_out_copies,
                ("LostChangesStayLost",),
                ("return_to_election",),
                1,
            ),
        )
    ),
    *(
        Mutant(
            mistake.__name__.replace("_", " "),
            mistake,
            ("OnePathSuffices",),
            (fault,),
            second_path=True,
            pause_tolerance_s=Tunables().pause_tolerance,
        )
        for mistake, fault in (
            (path_mistakes.the_first_path_is_left_too_late, "cut_first_one_way"),
            (path_mistakes.any_lost_probe_moves_the_traffic, "cut_second_one_way"),
        )
    ),
    *(
        Mutant(mistake.__name__.replace("_", " "), mistake, ("ExactOpens", *_TWO_OWNERS), faults, opens=True)
        for mistake, faults in (
            (directory_mistakes.a_pointer_takes_the_rsn_of_the_owner, _DEATHS),
            (directory_mistakes.an_orphan_comes_from_the_copy_of_its_lmaster, _DEATHS),
            (directory_mistakes.the_scan_skips_empty_records, _DEATHS),
            (directory_mistakes.old_pointers_stay, _DEATHS),
            (directory_mistakes.a_late_record_counts, ("recover",)),
            (directory_mistakes.a_joiner_keeps_its_records, ("stop", "isolate", "revive")),
            (directory_mistakes.a_commit_makes_the_other_sources_stale, ("cut_in_commit", "revive")),
            (directory_mistakes.scanned_records_are_only_in_memory, ("crash_in_recovery", "revive")),
        )
    ),
    Mutant(
        "a copy is confirmed unread",
        directory_mistakes.a_copy_is_confirmed_unread,
        ("DrainKeepsRecords",),
        ("drain", "reset", "revive"),
        opens=True,
    ),
    *(
        Mutant(mistake.__name__.replace("_", " "), mistake, (checker,), faults, addresses=3, smb=True)
        for mistake, checker, faults in (
            (forwarding_mistakes.a_backend_answers_arp, "OneHost", ("recover",)),
            (
                forwarding_mistakes.only_the_first_forwarder_gets_the_list,
                "OneNodePerClient",
                ("move", "power"),
            ),
            (
                forwarding_mistakes.a_backend_that_was_left_out_keeps_its_clients,
                "NoStaleSmbLocks",
                ("isolate",),
            ),
            (forwarding_mistakes.kept_clients_are_not_silenced, "ServedUnderLease", ("isolate",)),
            (forwarding_mistakes.rules_outlast_the_lease, "ServedUnderLease", ("isolate",)),
            (forwarding_mistakes.open_files_do_not_count, "NoNeedlessLoss", ("move",)),
            (forwarding_mistakes.the_list_of_open_files_may_be_outdated, "NoNeedlessLoss", ("move",)),
            (forwarding_mistakes.a_backend_judges_its_health_alone, "NoNeedlessLoss", ("shared_fault",)),
            (forwarding_mistakes.the_leader_ignores_backends, "SickBackendLosesClients", ("service_fails",)),
            (forwarding_mistakes.a_lost_backend_is_not_forgotten, "ClientsWorkAgain", ("power",)),
            (forwarding_mistakes.the_clients_of_a_lost_backend_get_no_tickle, "ClientsWorkAgain", ("power",)),
            (forwarding_mistakes.a_failed_probe_counts_as_passed, "ClientsWorkAgain", ("recover",)),
            (forwarding_mistakes.forwarded_connections_are_not_listed, "ForwardedAreListed", ("recover",)),
            (forwarding_mistakes.clients_without_connections_stay_kept, "NothingStaysKept", ("move",)),
        )
    ),
)


def main(words: list[str]) -> int:
    """Try the mutants whose name has one of these words, or all. Returns 1 if one survives."""

    def is_wanted(name: str) -> bool:
        return not words or any(word in name for word in words)

    mutants = [mutant for mutant in TABLE if is_wanted(mutant.name)]
    fixes = [fix for fix in FIXES if is_wanted(fix.name)]
    if not mutants and not fixes:
        print(f"cannot find a mutant whose name has one of: {', '.join(words)}", file=sys.stderr)
        return 2
    survivors = 0
    for mutant in mutants:
        verdict = hunt(mutant)
        if verdict.is_killed:
            print(f"caught    {mutant.name}: by {verdict.checker}, seed {verdict.seed}", flush=True)
        else:
            survivors += 1
            print(f"SURVIVES  {mutant.name}: {' or '.join(mutant.checkers)} should notice: {verdict.text}")
    for fix in fixes:
        if why := fix.survives():
            survivors += 1
            print(f"SURVIVES  {fix.name}: {fix.test} should fail\n{why}", flush=True)
        else:
            print(f"caught    {fix.name}: by {fix.test}", flush=True)
    print(f"{len(mutants)} deliberate mistakes and {len(fixes)} reverted fixes; {survivors} survive")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
