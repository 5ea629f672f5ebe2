# SPDX-License-Identifier: GPL-3.0-or-later
"""What has to hold. Each checker yields its complaints, and a mutant in the test has to make it complain."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ctdbpy.admin.commands.answers import Done
from ctdbpy.lab.clients import smb
from tests.cluster.access_seeds.announcements import Announcements
from tests.cluster.access_seeds.case import CLOSED, OFFICE, USERS, Case, Command
from tests.cluster.access_seeds.clients import Attempt, Results, Survey

WORDS = {True: "yes", False: "no"}
UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Step:
    """A command that has succeeded.

    Attributes:
        subjects: The user that it names, or the members of its group.
        doubted: The attempts about which the dry run could say nothing, as it has admitted.
    """

    case: Case
    command: Command
    subjects: set[str]
    announced: Announcements
    doubted: set[Attempt]
    answer: Done
    before: Survey
    after: Survey

    def outcomes(self) -> Iterator[tuple[Attempt, bool, bool]]:
        """Each attempt that both surveys have made, with its two results."""
        for attempt, before in self.before.results.items():
            if attempt in self.after.results:
                yield attempt, before, self.after.results[attempt]

    def gains(self) -> list[Attempt]:
        return [attempt for attempt, before, after in self.outcomes() if after and not before]

    def losses(self) -> list[Attempt]:
        """Those on files that exist."""
        return [each for each, before, after in self.outcomes() if before and not after and not each.creator]


def adoption_keeps_access(before: Survey, after: Survey) -> Iterator[str]:
    return _differences(before.results, after.results)


def adoption_keeps_destinations(before: Mapping, after: Mapping) -> Iterator[str]:
    return _differences(before, after)


def dry_run_changes_nothing(before: Mapping, after: Mapping) -> Iterator[str]:
    return _differences(before, after)


def refusal_changes_nothing(before: Mapping, after: Mapping) -> Iterator[str]:
    return _differences(before, after)


def dry_run_foresees_refusal(dry_run: Done | Exception, real: Done | Exception) -> Iterator[str]:
    if type(dry_run) is not type(real):
        yield f"the dry run answers {dry_run!r}, and the command {real!r}"


def model_is_right(said: Mapping[Attempt, tuple[str, str]], results: Results) -> Iterator[str]:
    """said: the verdict of `share access`, and its cause."""
    for attempt, (verdict, cause) in said.items():
        if verdict not in (WORDS[results[attempt]], UNKNOWN):
            yield f"{attempt}: {WORDS[results[attempt]]}, but the model says {verdict}: {cause}"


def changes_are_announced(step: Step) -> Iterator[str]:
    for attempt, before, after in step.outcomes():
        # An export's rules hold for all files alike, so its dry run lists only those that exist.
        if before == after or (attempt.creator and step.command.name == "export set"):
            continue
        if attempt not in step.doubted and not any(
            _fits(each, before, after) for each in step.announced.covering(attempt)
        ):
            yield f"{attempt}: {WORDS[before]} -> {WORDS[after]}"


def announcements_come_true(step: Step) -> Iterator[str]:
    for attempt, before, after in step.outcomes():
        for each in step.announced.binding(attempt):
            if not _fits(each, before, after):
                yield f"{attempt}: {WORDS[before]} -> {WORDS[after]}, not {each.before} -> {each.after}"


def others_keep_their_access(step: Step) -> Iterator[str]:
    """A grant or a revoke gives others nothing, and takes nothing from them on files that exist."""
    if "account" in step.command.arguments and "include_others" not in step.command.arguments:
        for verb, attempts in (("gained", step.gains()), ("lost", step.losses())):
            yield from (f"{each}: {verb}" for each in attempts if each.user not in step.subjects)


def closed_folder_stays_closed(step: Step) -> Iterator[str]:
    # A user who works as root needs only to be admitted to the share.
    if not any(map(step.case.mentions, ("include_closed", "admin users", "force user = root"))):
        yield from (f"{each}: gained" for each in step.gains() if each.path.startswith(CLOSED))


def command_has_its_effect(step: Step) -> Iterator[str]:
    """What a command promises holds, unless its warning speaks of that protocol."""
    for attempt, result in step.after.results.items():
        is_excused = f"by {attempt.protocol}, because" in (step.answer.warning or "")
        if not attempt.creator and _promise(step, attempt) not in (None, result) and not is_excused:
            yield f"{attempt}: {WORDS[result]}"


def bystanders_stay_connected(step: Step) -> Iterator[str]:
    losers = {(each.user, each.client, each.share) for each in step.losses() if each.protocol == "SMB"}
    for (user, client), session in step.before.sessions.items():
        for share in step.case.shares.keys() & session.maximal_access:
            left = step.after.sessions[user, client].maximal_access.get(share, 0)
            has_less = not left or session.maximal_access[share] & ~left & smb.WRITE_DATA
            may_end = has_less or (user, client, share) in losers or _changes_identity(step, user)
            if not may_end and not session.is_connected(share):
                yield f"[{share}] {user} from {client} has lost no right, and is disconnected"


def losers_cannot_go_on(step: Step) -> Iterator[str]:
    for each in step.losses():
        if "add_group" in step.command.arguments and each.path != ".":
            continue  # As the command says, a file's own entry for a new group counts from the next login.
        if each.protocol == "SMB" and step.before.can_repeat(each):
            yield f"{each}: still works on the old connection"


AFTER_EACH_COMMAND = (
    changes_are_announced,
    announcements_come_true,
    others_keep_their_access,
    closed_folder_stays_closed,
    command_has_its_effect,
    bystanders_stay_connected,
    losers_cannot_go_on,
)


def _differences(before: Mapping, after: Mapping) -> Iterator[str]:
    for key in {**before, **after}:
        if before.get(key) != after.get(key):
            yield f"{key}: {before.get(key)} -> {after.get(key)}"


def _fits(change, before: bool, after: bool) -> bool:
    return change.before in (WORDS[before], UNKNOWN) and change.after in (WORDS[after], UNKNOWN)


def _promise(step: Step, attempt: Attempt) -> bool | None:
    """The result that a command's name promises for an attempt, if any."""
    name, arguments = step.command.name, step.command.arguments
    is_smb = attempt.protocol == "SMB"
    if name == "user disable":
        return False if is_smb and attempt.user in step.subjects else None
    if arguments.get("share") != attempt.share:
        return None
    takes_writing = arguments.get("read_only") and attempt.right == "write"
    if name == "share set":
        return False if takes_writing and is_smb else None
    if attempt.user not in step.subjects & USERS.keys():
        return None
    if name == "share revoke" or takes_writing:
        return False
    return True if is_smb and (attempt.client, attempt.path) == (OFFICE, ".") else None


def _changes_identity(step: Step, user: str) -> bool:
    """A connection keeps the ids with which it began, so it has to end when it loses one."""
    name, arguments = step.command.name, step.command.arguments
    if name == "share set":
        return arguments.get("option", [""])[0].startswith(("force user", "force group", "admin users"))
    is_concerned = user in step.subjects or any(
        step.case.mentions(f"force user = {e}") for e in step.subjects
    )
    return is_concerned and (name.endswith("remove") or "remove_group" in arguments)
