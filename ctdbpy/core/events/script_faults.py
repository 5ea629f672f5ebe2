# SPDX-License-Identifier: GPL-3.0-or-later
"""Which event scripts of this node fail or hang, and when a check goes on beyond them.

A check ends with the first script that fails. That is enough while another node has no fault, because the
addresses go there. But a fault of all nodes would hide each later script, and with it the node that is worse.

Source: docs/decisions/027.
"""

from __future__ import annotations

from ctdbpy.core.inputs import ScriptVerdicts
from ctdbpy.core.state import State
from ctdbpy.policy.comparison import Faults


def is_every_node_faulty(state: State) -> bool:
    """Whether there are other active nodes, and each of them has a fault."""
    others = [pnn for pnn in state.main_active() if pnn != state.pnn]
    return bool(others) and not any(map(state.is_faultless, others))


def updated(known: Faults, verdicts: ScriptVerdicts) -> Faults:
    """The faults after a check. A script without a result keeps those that it had."""
    failed = verdicts.failed | (known.failed & verdicts.pending)
    hung = verdicts.hung | (known.hung & (verdicts.pending | verdicts.failed))
    return Faults(failed, hung)
