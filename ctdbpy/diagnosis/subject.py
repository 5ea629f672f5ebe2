# SPDX-License-Identifier: GPL-3.0-or-later
"""The survey of standing risks, muting them, and reading logs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.diagnosis import risk_survey, risks
    from ctdbpy.diagnosis.logs import excerpt
else:
    (excerpt,) = lazy_import("ctdbpy.diagnosis.logs", "excerpt")
    risk_survey, risks = lazy_import("ctdbpy.diagnosis", "risk_survey", "risks")


RISKS_SERVICE: Final = Service("risks", lambda: risks.run, node_events=("monitor",), order=70)

FIND_RISKS: Final = Job(
    "risks",
    lambda: risk_survey.survey,
    timeout_s=300,
    interval_s=3600,
    inputs=lambda node: risks.inputs(node),
    retry_s=60,
    retry_max_s=3600,
)

SURVEY_RISKS: Final = Action("risks.survey", lambda: risks.survey, needs_trust=False)
EXCHANGE_RISKS: Final = Action("risks.exchange", lambda: risks.exchange, needs_trust=False)
MUTE_RISKS: Final = Action("risks.mute", lambda: risks.mute)
COPY_MUTES: Final = Action("risks.copy_mutes", lambda: risks.copy_mutes, needs_trust=False)

READ_LOG: Final = Action("logs.read", lambda: excerpt.read, needs_trust=False, is_rare=True)
