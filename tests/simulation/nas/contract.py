# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes that have to end alike on the models and on real servers.

`test_contract.py` runs them on the models, and `cluster/test_nas_contract.py` on Samba, NFS-Ganesha, tgtd and
the hosts' account files. Both have a `unix charset` other than UTF-8.
"""

from __future__ import annotations

from dataclasses import replace

from ctdbpy.nas.entries import Export, Group, Lun, Share, Target, User
from tests.cluster.initiators import INITIATOR, target_of
from tests.simulation.nas.checkers import appearance
from tests.simulation.nas.commands import ADDRESS
from tests.simulation.nas.models import BAD_CLIENT

SALES = Group("sales")
ANNA = User("anna", groups=["sales"])
DOCS = Share("docs", "/cluster/docs", allow=["anna"])
DATA = Export("/cluster/data", ["10.78.0.0/24"])
LUNS = [Lun(number, f"/cluster/disks/{number}", 1 << 20) for number in (1, 2)]
DISKS = Target(target_of(ADDRESS), ADDRESS, [INITIATOR], LUNS[:1])
UNLOADABLE = Share("Verträge", "/cluster/legal")

PUT, REFUSED, REMOVE = "put", "refused", "remove"
#: By name, commands that begin and end with no entries.
CASES = {
    "accounts and shares": [
        (PUT, SALES),
        (PUT, ANNA),
        (PUT, DOCS),
        (REFUSED, UNLOADABLE),
        (PUT, replace(DOCS, comment="Büro", read_only=True)),
        (REFUSED, replace(DOCS, comment="三")),
        (REMOVE, DOCS),
        (PUT, replace(ANNA, groups=[])),
        (REMOVE, ANNA),
        (REMOVE, SALES),
    ],
    "exports": [
        (PUT, DATA),
        (REFUSED, replace(DATA, clients=[BAD_CLIENT])),
        (REFUSED, Export("/cluster/other", [BAD_CLIENT])),
        (PUT, replace(DATA, clients=["10.78.0.0/16"])),
        (REMOVE, DATA),
    ],
    "targets": [
        (PUT, DISKS),
        (REFUSED, replace(DISKS, luns=[LUNS[0], replace(LUNS[1], size=0)])),
        (PUT, replace(DISKS, luns=LUNS)),
        (REMOVE, replace(DISKS, luns=LUNS)),
    ],
}


def check(nas, case):
    """Run a case.

    nas: has `put(value)`, which says whether that was accepted, `remove(value)`, and `served()`, which
    returns what clients see of each node.
    """
    accepted = {}
    for action, value in CASES[case]:
        if action == REMOVE:
            nas.remove(value)
            del accepted[value.key]
        else:
            assert nas.put(value) == (action == PUT), f"{action}: {value!r}"
            if action == PUT:
                accepted[value.key] = value
        for served in nas.served():
            assert served == appearance(accepted), f"{served} after {action}: {value!r}"
