# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a case through its adoption and its commands, and asks the checkers after each."""

from __future__ import annotations

import traceback
from collections import Counter
from contextlib import ExitStack, closing

from ctdbpy.admin.commands.answers import Done
from ctdbpy.errors import ClientError, CtdbpyError
from tests.cluster.access_seeds import checkers
from tests.cluster.access_seeds.announcements import Announcements
from tests.cluster.access_seeds.case import GUESTS, LOBBY, OFFICE, USERS, Case, Command
from tests.cluster.access_seeds.clients import Attempt, Survey, try_deleting
from tests.cluster.access_seeds.stage import Stage

_COMPLAINTS_SHOWN = 6


class Run:
    """One case on the stage. It ends after the first step with `complaints`, which are kept by checker."""

    def __init__(self, stage: Stage, case: Case) -> None:
        self._stage, self._case = stage, case
        self.complaints: dict[str, list[str]] = {}
        self.counts: Counter[str] = Counter()
        self._log: list[str] = []
        self._unknown: set[Attempt] = set()
        self._surveys = ExitStack()

    def play(self) -> None:
        try:
            with self._surveys:
                self._stage.install(self._case)
                survey = self._adopt()
                for command in self._case.commands:
                    if self.complaints:
                        return
                    survey = self._run_command(command, survey)
                # Only once, to save time. The checks of each dry run have both clients.
                if not self.complaints:
                    self._ask_model(survey, LOBBY)
                    survey.close()
                    self._ask_about_deleting()
        except (CtdbpyError, OSError):
            self.complaints["with an error"] = [traceback.format_exc()]

    def report(self) -> str:
        lines = [f"=== seed {self._case.seed}", str(self._case), "--- answers", *self._log]
        for checker, complaints in self.complaints.items():
            lines += [f"--- FAILED {checker}, {len(complaints)} times", *complaints[:_COMPLAINTS_SHOWN]]
        samba = f" --samba {self._stage.samba}" if self._stage.samba else ""
        lines.append(f"Replay: python -m tests.cluster.access_seeds {self._case.seed}{samba}")
        return "\n".join(lines)

    def _adopt(self) -> Survey:
        with closing(self._survey()) as before:
            destinations = before.destinations()
        answer = self._stage.call("share adopt", all=True)
        self._log.append(f"share adopt: {_describe(answer)}")
        after = self._survey()
        self._check(checkers.adoption_keeps_access, before, after)
        self._check(checkers.adoption_keeps_destinations, destinations, after.destinations())
        self._ask_model(after, OFFICE)
        return after

    def _run_command(self, command: Command, before: Survey) -> Survey:
        subjects = self._find_subjects(command)
        stored = self._stage.stored(self._case)
        dry_run = self._call(command, dry_run=True)
        self._check(checkers.dry_run_changes_nothing, stored, self._stage.stored(self._case))
        answer = self._call(command, dry_run=False)
        self._log.append(f"{command.name}: {_describe(answer)}")
        self._check(checkers.dry_run_foresees_refusal, dry_run, answer)
        self.counts["commands"] += 1
        if isinstance(answer, ClientError):
            self.counts["refused commands"] += 1
            self._check(checkers.refusal_changes_nothing, stored, self._stage.stored(self._case))
            return before
        if self.complaints:
            return before

        after = self._survey()
        announced = Announcements(self._case, dry_run.changes)
        doubted = self._find_doubted(dry_run, announced, before, after)
        step = checkers.Step(self._case, command, subjects, announced, doubted, answer, before, after)
        for checker in checkers.AFTER_EACH_COMMAND:
            self._check(checker, step)
        before.close()
        # Only those count that a client has tried, which leaves out the homes, for example.
        for each in {change for attempt in after.results for change in announced.covering(attempt)}:
            self.counts["announcements"] += 1
            self.counts["unknown announcements"] += checkers.UNKNOWN in (each.before, each.after)
        self._ask_model(after, OFFICE)
        return after

    def _find_doubted(
        self, dry_run: Done, announced: Announcements, before: Survey, after: Survey
    ) -> set[Attempt]:
        """The changes that a dry run cannot list, because their result is unknown both before and after."""
        if "as far as is known" not in dry_run.done:
            return set()
        doubted = set()
        for attempt, result in after.results.items():
            is_unlisted = before.results.get(attempt, result) != result and not announced.covering(attempt)
            # `share access` cannot be asked about a file that does not exist yet.
            if is_unlisted and (attempt.creator or attempt._replace(client=OFFICE) in self._unknown):
                doubted.add(attempt)
        self.counts.update({"announcements": len(doubted), "unknown announcements": len(doubted)})
        return doubted

    def _ask_model(self, survey: Survey, client: str) -> None:
        attempts = [each for each in survey.results if each.client == client and not each.creator]
        rows = {}
        for share in {each.share for each in attempts}:
            for row in self._stage.call("share access", share=share, client=client, recursive=True).rows:
                who = (share, row.user, row.protocol, client)
                rows[Attempt(*who, "read", row.path)] = row.read, row.read_cause
                rows[Attempt(*who, "write", row.path)] = row.write, row.write_cause
        known = {GUESTS, *filter(self._stage.has_user, USERS)}
        said = {each: rows.get(each, ("nothing", "it has no row")) for each in attempts if each.user in known}
        self._check(checkers.model_is_right, said, survey.results)
        self._unknown = {each for each, (verdict, _cause) in said.items() if verdict == checkers.UNKNOWN}
        self.counts["answers"] += len(said)
        self.counts.update(f"{verdict} answers" for verdict, _cause in said.values())

    def _ask_about_deleting(self) -> None:
        """Only at the end, because a file that a survey has open would not go."""
        results, said = try_deleting(self._stage, self._case), {}
        for share in self._case.shares:
            for row in self._stage.call("share access", share=share, client=OFFICE, recursive=True).rows:
                attempt = Attempt(share, row.user, row.protocol, OFFICE, "delete", row.path)
                if attempt in results:
                    said[attempt] = row.delete, row.delete_cause
        self._check(checkers.model_is_right, said, results)
        self.counts["answers"] += len(said)
        self.counts.update(f"{verdict} answers" for verdict, _cause in said.values())

    def _find_subjects(self, command: Command) -> set[str]:
        arguments = command.arguments
        name = arguments.get("account") or arguments.get("user") or f"@{arguments.get('group')}"
        if not name.startswith("@"):
            return {name}
        return {user for user in USERS if name[1:] in self._stage.groups_of(user)}

    def _call(self, command: Command, *, dry_run: bool) -> Done | ClientError:
        try:
            return self._stage.call(command.name, **command.arguments, dry_run=dry_run)
        except ClientError as error:
            # A node action that crashes is no refusal.
            if "Error at /" in str(error):
                raise
            return error

    def _survey(self) -> Survey:
        return self._surveys.enter_context(closing(Survey(self._stage, self._case)))

    def _check(self, checker, *facts: object) -> None:
        if complaints := list(checker(*facts)):
            self.complaints[checker.__name__] = complaints


def check_counts(counts: Counter[str]) -> list[str]:
    """A model that knows nothing, and commands that refuse everything, would satisfy all other checkers."""
    limits = {"unknown answers": 0.1, "unknown announcements": 0.1, "refused commands": 0.5}
    complaints = []
    for part, limit in limits.items():
        total = counts[part.partition(" ")[2]]
        if total and counts[part] >= limit * total:
            complaints.append(f"too many {part}: {counts[part]} of {total}")
    return complaints


def _describe(answer: Done | ClientError) -> str:
    if isinstance(answer, ClientError):
        return f"REFUSED: {answer}"
    return f"{answer.done}; WARNING: {answer.warning}" if answer.warning else answer.done
