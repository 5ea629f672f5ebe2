# SPDX-License-Identifier: GPL-3.0-or-later
"""The releases that can share a cluster: this one, and the two before it.

Source: docs/decisions/044.
"""

from __future__ import annotations

import re
from typing import Final

#: The oldest release that this one runs beside. The scripts of the packages name it, too.
OLDEST_PEER: Final = "0.4"
#: The one release that sends no profile, and so does not name itself.
FIRST_RELEASE: Final = "0.1.0"

_NUMBERS: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})")


def is_too_old(release: str) -> bool:
    """True if a node of this release cannot share a cluster with this one. False if the text names none."""
    return () < _major_and_minor(release) < _major_and_minor(OLDEST_PEER)


def _major_and_minor(release: str) -> tuple[int, ...]:
    found = _NUMBERS.match(release)
    return tuple(map(int, found.groups())) if found else ()
