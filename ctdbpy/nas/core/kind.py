# SPDX-License-Identifier: GPL-3.0-or-later
"""The one interface of all kinds of entries. Its model is the table of resources in Ceph's module smb."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import ClassVar, Final

from ctdbpy.nas.core.facts import NodeCheck, Questions
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import Changes, Value

#: The scope of a kind on which the entries of all others depend.
EVERYTHING: Final = ""

#: The key of an entry that excludes another one, and the reason.
Conflict = tuple[str, str]


class Kind:
    """What happens to entries of one kind, in the order of a change. By default, a stage does nothing.

    The rules for a single value, such as `check` and `needs`, are methods of its class: see `Value`.
    """

    #: The classes of its values.
    CLASSES: ClassVar[tuple[type[Value], ...]] = ()
    #: If `render` or `apply` raises, the node reports on no entry of this event script, and retries.
    SCOPE: ClassVar[str]

    # -- before the commit: nothing changes ------------------------------------------------------

    def ask(self, questions: Questions, document: DesiredState, changes: Changes) -> None:
        """Add what all nodes have to check for a change."""

    def answer(self, host: Host, changes: Changes, check: NodeCheck) -> None:
        """On each node, check the values of `Questions.others`. Raises CtdbpyError to refuse them."""

    def observe(self, observation: Observation) -> None:
        """On the planning node, add the facts that `plan` needs. Raises Refused."""

    def plan(self, plan: Plan) -> None:
        """Complete the change's values, and add its steps and notes. Raises Refused and ServiceError."""

    # -- in the transaction of the commit --------------------------------------------------------

    def admit(self, document: DesiredState, changes: Changes, used_ids: Collection[int]) -> Changes:
        """Account for identities that must never be used twice. Raises EntryError.

        The document does not have the change yet. Returns the values that have got an identity.
        """
        return {}

    def conflicts(self, document: DesiredState, removed: Changes) -> Iterable[Conflict]:
        """The entries that exclude each other, both of each pair.

        The document has the change already. `removed` has the last values of what the change removes.
        """
        return ()

    # -- on each node, in each run of its reconciler ---------------------------------------------

    def render(self, run: Run) -> None:
        """Write what has to be in place before the servers start. This is idempotent."""

    def apply(self, run: Run) -> None:
        """Have the running server use that, read it back, and record or refuse each entry."""
