# SPDX-License-Identifier: GPL-3.0-or-later
"""The words by which a `monitor` script reports a problem to the verdict, without failing.

    TROUBLE: [clients cannot work: ]TEXT[; repair: WHAT TO DO]

Nodes pass such a line on as a warning, after the script's name. So older releases show it, too.
"""

from __future__ import annotations

from typing import Final

TROUBLE_PREFIX: Final = "TROUBLE: "
CLIENTS_CANNOT_WORK: Final = "clients cannot work: "
REPAIR: Final = "; repair: "
#: The daemon reports this of a script that takes long, followed by what the script says that it waits for.
HANGS: Final = "its check hangs"
WAITING_FOR: Final = "waiting for "
