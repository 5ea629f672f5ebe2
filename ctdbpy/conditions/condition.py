# SPDX-License-Identifier: GPL-3.0-or-later
"""A condition is one problem or state: a code from the catalogue, its facts, and its cause."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum, StrEnum
from string import Formatter
from typing import Final

#: The longest fact, in characters. The rest is cut off.
FACT_MAX: Final = 4000


class Level(IntEnum):
    """Severity. OK: only a note. WARNING: needs attention. ERROR: an outage, or a wrong configuration."""

    OK = 0
    WARNING = 1
    ERROR = 2


class Cause(StrEnum):
    """A group of codes, as one word for programs. Each problem's group has an alert in etc/prometheus."""

    NO_SERVICE = "no_service"
    ADDRESS_UNSERVED = "address_unserved"
    NO_HEALTHY_NODE = "no_healthy_node"
    NODE_SUSPENDED = "node_suspended"
    NODE_DISCONNECTED = "node_disconnected"
    NODE_BANNED = "node_banned"
    NODE_STOPPED = "node_stopped"
    NODE_DISABLED = "node_disabled"
    NODE_UNHEALTHY = "node_unhealthy"
    DATABASE_DAMAGED = "database_damaged"
    TROUBLE = "trouble"
    #: Clients cannot work although the nodes serve, as event scripts report.
    STORAGE = "storage"
    DOMAIN = "domain"
    SCRIPT = "script"
    #: Not a problem: a node is out of service as planned.
    MAINTENANCE = "maintenance"


class Risk(StrEnum):
    """A standing risk is a setting that endangers data, locks or access. It can be muted."""

    #: The status shows it, and stays OK.
    POSSIBLE = "possible"
    #: It is proven to lose data or locks, so it counts in the verdict.
    PROVEN = "proven"


@dataclass(frozen=True, slots=True)
class Code:
    """An entry of the catalogue. Call it with facts to get a condition. Only its name identifies it.

    words, repair: Templates for `str.format`, with the facts and `because` as fields. Three more format
    specifications exist: `{absent:nodes}` gives "nodes 1, 2", `{up:is/are}` chooses by the number, and any
    other, as in `{because:, }`, is written before a value that is not empty.
    meaning: For the manual and `ctdbctl explain`. subject: The name of the fact that the condition is about.
    """

    name: str
    level: Level = field(compare=False)
    words: str = field(compare=False, repr=False)
    meaning: str = field(default="", compare=False, repr=False)
    repair: str = field(default="", compare=False, repr=False)
    subject: str = field(default="", compare=False, repr=False)
    cause: Cause = field(default=Cause.TROUBLE, compare=False, repr=False)
    risk: Risk | None = field(default=None, compare=False, repr=False)

    def __call__(self, *, because: Condition | None = None, **facts: object) -> Condition:
        return Condition(self, self.level, _as_facts(facts), because)

    def quoting(self, text: str, *, because: Condition | None = None, **facts: object) -> Condition:
        """A condition that has this text in place of the catalogue's words, because it came as text."""
        return replace(self, words="{text}")(because=because, text=text, **facts)


@dataclass(frozen=True, slots=True)
class Condition:
    """A problem or state. The `Reason` or `Finding` that carries it says on which node, and since when.

    origin: The name of the event script that has reported it, "" if none has.
    """

    code: Code
    level: Level
    facts: tuple[tuple[str, str], ...] = ()
    because: Condition | None = None
    origin: str = ""

    def __str__(self) -> str:
        return self.text

    @property
    def text(self) -> str:
        """The words for people. A warning names the script that it comes from."""
        words = self._format(self.code.words)
        return f"{self.origin}: {words}" if self.origin and self.level < Level.ERROR else words

    def fact(self, name: str) -> str:
        """The value of a fact, "" if there is none."""
        return next((value for key, value in self.facts if key == name), "")

    def with_facts(self, **facts: object) -> Condition:
        """The same condition with more facts, or with other values for some."""
        return replace(self, facts=_as_facts(dict(self.facts) | facts))

    def chain(self) -> Iterator[Condition]:
        """This condition, its cause, the cause of that, and so on."""
        link: Condition | None = self
        while link is not None:
            yield link
            link = link.because

    def involves(self, *codes: Code) -> bool:
        """True if this condition or one of its causes has one of these codes."""
        return any(each.code in codes for each in self.chain())

    @property
    def root(self) -> Condition:
        """The first cause that is known."""
        return [*self.chain()][-1]

    @property
    def subject(self) -> str:
        """The path, interface or other object that it is about. A cause is more precise than its symptom."""
        subjects = (each.fact(each.code.subject) for each in reversed([*self.chain()]))
        return next(filter(None, subjects), "")

    @property
    def repair(self) -> str:
        """What an administrator can do about the first cause that has a repair; "" if none has."""
        owner = self._repairable
        return "" if owner is None else owner._format(owner.code.repair)

    @property
    def repair_code(self) -> str:
        """The name of the code that `repair` belongs to."""
        owner = self._repairable
        return "" if owner is None else owner.code.name

    @property
    def _repairable(self) -> Condition | None:
        return next((each for each in reversed([*self.chain()]) if each.code.repair), None)

    def _format(self, template: str) -> str:
        return fill_in(template, dict(self.facts) | {"because": self.because.text if self.because else ""})


def condition_of(error: BaseException) -> Condition | None:
    """The condition of an error that was raised as `ServiceError(condition)`; None if it has only text."""
    return next((each for each in error.args if isinstance(each, Condition)), None)


def fill_in(template: str, values: Mapping[str, str]) -> str:
    """Fill in a template of the catalogue. A value that an older release does not report shows as "?"."""
    parts = []
    for literal, name, specification, conversion in Formatter().parse(template):
        parts.append(literal)
        if name is not None:
            value = values.get(name, "?")
            parts.append(_apply(specification or "", repr(value) if conversion else value))
    return "".join(parts)


def _apply(specification: str, value: str) -> str:
    if specification == "nodes":
        return f"{'nodes' if ', ' in value else 'node'} {value}"
    if "/" in specification:
        return specification.split("/")[value != "1"]
    return specification + value if value else ""


def _as_facts(facts: Mapping[str, object]) -> tuple[tuple[str, str], ...]:
    return tuple((name, _as_text(facts[name])[:FACT_MAX]) for name in sorted(facts))


def _as_text(value: object) -> str:
    match value:
        case str():
            return value
        case float():
            return f"{value:g}"
        case Iterable():
            return ", ".join(map(str, sorted(value)))
        case _:
            return str(value)
