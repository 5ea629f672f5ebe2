# SPDX-License-Identifier: GPL-3.0-or-later
"""What `ctdbctl qualify` and its workers have agreed on. `worker` describes the lines between them."""

from __future__ import annotations

from typing import Final

#: Workers that speak another version cannot take part in a run.
PROTOCOL: Final = 1
#: How often each end says that it is there.
BEAT_S: Final = 1.0
