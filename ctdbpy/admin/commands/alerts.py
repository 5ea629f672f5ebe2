# SPDX-License-Identifier: GPL-3.0-or-later
"""The receivers of alerts: list, add, test and remove them."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from ctdbpy.admin.commands.answers import Answer, Done, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.nas.change import Changes, Current, change, drop, put, require_ready, run_here
from ctdbpy.alerts.subject import (
    CHECK_RECEIVER,
    DESCRIBE_RECEIVERS,
    LIST_RECEIVERS,
    NOTE_TEST,
    STORE_URLS,
    TEST_RECEIVER,
)
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.entries import Receiver
from ctdbpy.runtime.node_actions import run_on_nodes

if TYPE_CHECKING:
    from ctdbpy.alerts.receivers import ListedReceiver

_URL_MAX: Final = 2000


@dataclass(frozen=True, slots=True)
class AlertReceiver(Answer):
    """A receiver. Its URL is a secret, which no command shows.

    Attributes:
        kind: The scheme of its URL, such as `mailtos`. Empty if it has no URL.
        is_failing: The last delivery or test has failed.
        state: `untested`, `ok` or `failing`: the result of the last delivery or test, on any node.
        checked_at: The time of that.
        problem: Why it is failing, without the words of its URL.
    """

    receiver: str
    kind: str
    is_failing: bool
    state: str = "untested"
    checked_at: str | None = None
    problem: str | None = None


@dataclass(frozen=True, slots=True)
class AlertReceivers(Answer):
    """The receivers, sorted by name."""

    receivers: tuple[AlertReceiver, ...]


@command("Alerts", Role.VIEW)
def list_(cluster: Cluster) -> AlertReceivers:
    """Show who is told when a warning or an error begins and ends."""
    try:
        found = run_here(cluster, DESCRIBE_RECEIVERS)
    except ClientError:  # The node may not have been restarted since its upgrade.
        found = {
            name: {"kind": kind, "is_failing": is_failing, "checked_s": 0, "problem": "", "count": 0}
            for name, (kind, is_failing) in run_here(cluster, LIST_RECEIVERS).items()
        }
    return AlertReceivers(tuple(_to_receiver(name, found[name]) for name in sorted(found)))


def _to_receiver(name: str, found: ListedReceiver) -> AlertReceiver:
    checked_at = format_timestamp(found["checked_s"] * 10**6) if found["checked_s"] else None
    if not found["kind"]:
        state, problem = "failing", "it has no URL"
    elif found["is_failing"]:
        state, problem = "failing", found["problem"] or "the last delivery has failed"
    else:
        state, problem = "ok" if checked_at else "untested", None
    return AlertReceiver(name, found["kind"], found["is_failing"], state, checked_at, problem)


@command(
    "Alerts",
    Role.ADMINISTER,
    secrets=("url",),
    labels={"receiver": "Name", "url": "URL", "replace": "Replace one of this name"},
)
def add(cluster: Cluster, *, receiver: str, url: str, replace: bool = True) -> Done:
    """Tell a receiver when a warning or an error begins and ends. One that exists gets the new URL.

    Args:
        receiver: A name of your choice.
        url: A URL of Apprise, such as mailtos://USER:PASSWORD@example.com?to=ADDRESS or jsons://HOST/PATH.
        replace: Give a receiver that has this name the new URL. Without that, it is refused.
    """
    new = Receiver(receiver)
    new.check()
    require_ready(cluster)
    require_usable(cluster, new, url := url.strip())

    def edit(current: Current) -> Changes:
        if not replace and current.document.find(new):
            raise InvalidArgument(f"cannot add {new}: it exists; choose another name, or replace its URL")
        return put(new)

    change(cluster, edit, is_dry_run=True)
    has_changed = bool(run_here(cluster, STORE_URLS, urls={new.identity: url}))
    outcome = change(cluster, lambda _current: put(new))
    outcome.require_success(f"cannot add {new}")
    verb = "is added"
    if outcome.before.find(new):
        verb = "has its new URL"
        if has_changed:
            outcome.warnings.append(f"{new} existed, and its earlier URL gets no more alerts")
    return Done(f"{new} {verb}; try it with 'ctdbctl alert test {receiver}'", warning=outcome.warning)


@command("Alerts", Role.ADMINISTER)
def test(cluster: Cluster, *, receiver: str) -> Done:
    """Send a test message from each node, because any of them may have to send an alert."""
    asked = Receiver(receiver)
    if asked.identity not in run_here(cluster, LIST_RECEIVERS):
        raise _not_found(asked)
    pnns = connected(cluster.nodes())
    sent, errors = run_on_nodes(cluster.connection, pnns, TEST_RECEIVER, name=asked.identity)
    reasons = "; ".join(f"node {pnn}: {text}" for pnn, text in sorted(errors.items()))
    _note_test(cluster, pnns, asked.identity, reasons)
    if errors:
        raise ClientError(f"cannot send to {asked}: {reasons}")
    return Done(f"{asked} has accepted {len(sent)} message{'s, one from each node' * (len(sent) > 1)}")


@command("Alerts", Role.ADMINISTER, confirm="'{receiver}' will get no more alerts")
def remove(cluster: Cluster, *, receiver: str) -> Done:
    """Remove a receiver and its URL."""
    old = Receiver(receiver)

    def edit(current: Current) -> Changes:
        if not current.document.find(old):
            raise _not_found(old)
        return drop(old)

    outcome = change(cluster, edit)
    run_here(cluster, STORE_URLS, urls={old.identity: ""})
    return Done(f"{old} is removed", warning=outcome.warning)


def _note_test(cluster: Cluster, pnns: list[int], name: str, problem: str) -> None:
    """The result has to outrank what any node knows. A node that misses it learns it from the others."""
    lists, _errors = run_on_nodes(cluster.connection, pnns, DESCRIBE_RECEIVERS)
    after = max((each[name]["count"] for each in lists.values() if name in each), default=0)
    run_on_nodes(cluster.connection, pnns, NOTE_TEST, name=name, problem=problem, after=after)


def require_usable(cluster: Cluster, receiver: Receiver, url: str) -> None:
    """Raise ClientError unless all active nodes could send to the URL. No error repeats it."""
    if len(url) > _URL_MAX or not re.fullmatch(r"\w{2,32}://.*", url, re.ASCII) or not url.isprintable():
        raise InvalidArgument(
            f"cannot use the URL of {receiver}: give one line as SCHEME://..., of up to {_URL_MAX} characters"
        )
    _, errors = run_on_nodes(cluster.connection, active(cluster.nodes()), CHECK_RECEIVER, url=url)
    for pnn, error in errors.items():
        raise ClientError(f"cannot use the URL of {receiver}: node {pnn}: {error}")


def _not_found(receiver: Receiver) -> NotFound:
    return NotFound(f"cannot find {receiver}; see 'ctdbctl alert list'")
