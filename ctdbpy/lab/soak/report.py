# SPDX-License-Identifier: GPL-3.0-or-later
"""The end of a soak: its table of results, and the files that explain a failure."""

from __future__ import annotations

import dataclasses
import json
import statistics
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from ctdbpy.lab.soak import checkers
from ctdbpy.lab.soak.run import NEEDS_A_HUMAN, Soak


def results(soak: Soak) -> Iterator[tuple[str, str, bool | None]]:
    """Yield the rows of the table: label, value, and whether the check has passed (None: no check)."""
    history = soak.history
    bursts = history.bursts
    minutes = (time.monotonic() - bursts[0].began_s) / 60
    faults, at_recoveries = (
        sum(len(each.faults) for each in bursts),
        sum(each.faults_at_recoveries for each in bursts),
    )
    yield "faults", f"{faults} in {len(bursts)} bursts and {minutes:.1f} minutes", None
    yield "recoveries", f"{len(history.recoveries_s)}; {at_recoveries} faults came as one began", None
    for reason, count in Counter(history.rebuilds).most_common():
        if reason:
            yield "full rebuilds of locking.tdb", f"{count}: {reason}", None
        else:
            yield "directory rebuilds of locking.tdb", f"{count} of {len(history.rebuilds)}", None
    if history.domain_changes:
        outages = len(history.controller_returns_s)
        yield (
            "changes in the domain",
            f"{len(history.domain_changes)}; outages of its controller: {outages}",
            None,
        )
        lags_s = [each.at_s - each.changed_s for each in history.attempts if each.is_allowed != each.is_due]
        outdated = f"{len(lags_s)} outdated, for at most {max(lags_s, default=0):.0f} s"
        yield "attempts of its users", f"{len(history.attempts):,}; {outdated}", None
    if soak.rights:
        changes = f"{soak.rights.changes}, of which {len(history.revocations)} revoked one"
        yield "changes of rights", changes, None
        yield "attempts to use them", f"{len(history.uses):,} allowed, {history.refusals:,} refused", None
    if history.planned_moves:
        met = sum(len(each.faults) for each in bursts if any(each.backends.values()))
        yield (
            "rounds of planned moves",
            f"{len(history.planned_moves)}; {met} faults followed with forwarded clients",
            None,
        )
    if soak.commands:
        yield "administrators' commands", f"{sum(soak.commands)} of {len(soak.commands)} succeeded", None
    if soak.events:
        yield "everyday events among them", f"{len(soak.events)}; {sum(soak.events)} ran to their end", None
    for failover in history.failovers:
        yield "failover", str(failover), None
    if waits_s := [each.wait_s for each in history.resumptions if each.wait_s is not None]:
        after = f"after {statistics.median(waits_s):.0f} s (median), {max(waits_s):.0f} s at most"
        yield "a survivor served alone", f"{len(waits_s)} times, {after}", None
    if soak.fenced:
        yield "fenced nodes that the soak powered on", str(soak.fenced), None
    if times := [each.whole_s - each.healed_s for each in bursts if each.whole_s and each.healed_s]:
        yield (
            "whole again after",
            f"{statistics.median(times):.0f} s (median), {max(times):.0f} s at most",
            None,
        )
    records, commits = sum(soak.workloads.records.values()), len(soak.workloads.commits)
    holds = sum(bool(each.written) for each in history.holds)
    yield "acknowledged", f"{records:,} records, {commits:,} commits, {holds:,} locks and opens", None
    if nfs := soak.workloads.nfs:
        appends = ", ".join(
            f"{len(each):,} appends by NFSv{version}" for version, each in nfs.appends.items()
        )
        yield "acknowledged by NFS", f"{appends}, {nfs.reclaims:,} reclaims", None
        if waits_s := [each.ended_s - each.freed_s for each in history.waits if each.ended_s]:
            median_s = statistics.median(waits_s)
            yield "waits for a freed NFS lock", f"{len(waits_s):,}, {median_s:.1f} s (median)", None
        if history.remote_address:
            yield "NFS locks that were lost", str(len(history.lock_losses)), None
            yield "NFSv3 appends across the loss of a site", f"{len(nfs.unguarded)}, not read back", None
        yield (
            "errors of NFS clients",
            f"{len(nfs.errors)}, first: {nfs.errors[0]}" if nfs.errors else "none",
            None,
        )
    if iscsi := soak.workloads.iscsi:
        yield "acknowledged by iSCSI", f"{len(iscsi.progress):,} blocks", None
    if history.sizes:
        (host, started_s), count = Counter((each.host, each.started_s) for each in history.sizes).most_common(
            1
        )[0]
        sizes = [each for each in history.sizes if (each.host, each.started_s) == (host, started_s)]
        memory = f"{sizes[0].memory_kb / 1024:.1f} to {sizes[-1].memory_kb / 1024:.1f} MB"
        descriptors = f"{sizes[0].descriptors} to {sizes[-1].descriptors} descriptors"
        yield "the oldest daemon", f"{host}, in {count} bursts: {memory}, {descriptors}", None
    if not history.stops_late_writes:
        late = sum(1 for _each in checkers.late_writes(history))
        yield "late writes of lost nodes", f"{late}; only fencing prevents them", None
    for reason, count in Counter(soak.nas.samba_panics()).most_common(5):
        yield "panics of Samba", f"{count}: {reason}", None
    for crash in soak.nas.storage.crashes() if soak.nas.storage else ():
        yield "crash of a storage server", crash, None
    for check in (*checkers.CHECKERS, NEEDS_A_HUMAN):
        found = [f"burst {burst}: {each.text}" for name, burst, each in soak.violations if name == check]
        yield check, f"{len(found)}, first in {found[0]}" if found else "none", not found


def diagnose(soak: Soak) -> str:
    """Return what each node says of the cluster now, and the end of its log."""
    nas = soak.nas

    def describe(host: str) -> str:
        done = nas.run(host, "ctdbctl status" if nas.is_ours else "ctdb status")
        status = (done.stdout + done.stderr).strip() if done else "it does not answer"
        return f"--- the status on {host}:\n{status}\n--- its log ends:\n{nas.cluster.log_end(host, 10)}"

    return "\n".join(nas.on_all_nodes(describe))


def save(soak: Soak, directory: Path, texts: dict[str, str]) -> None:
    """Write the hosts' logs, the history, and these texts by file name."""
    directory.mkdir(parents=True, exist_ok=True)
    soak.nas.lab.save_logs(directory)
    history = {"monotonic_zero_s": time.time() - time.monotonic(), **dataclasses.asdict(soak.history)}
    for name, text in {**texts, "history.json": json.dumps(history, default=sorted)}.items():
        (directory / name).write_text(f"{text}\n", encoding="utf-8")
