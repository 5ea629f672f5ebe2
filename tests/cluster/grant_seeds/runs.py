# SPDX-License-Identifier: GPL-3.0-or-later
"""Each function sets up a lab, and yields the tree of each seed when that has run."""

from __future__ import annotations

from ctdbpy.client.nodes import Cluster
from ctdbpy.lab.bed import Bed
from tests.cluster.grant_seeds.office import new_office
from tests.cluster.grant_seeds.office_trees import OfficeTree
from tests.cluster.grant_seeds.random_trees import play

_TREES_AT_A_TIME = 20
_COMPLAINTS_SHOWN = 8


def office_trees(seeds, samba=None, *, domain=False):
    with new_office(samba, domain=domain) as office:
        for seed in seeds:
            tree = OfficeTree(office, seed)
            tree.play()
            yield tree


def random_trees(seeds):
    with Bed(1, []) as bed, bed.cluster.connect("n0") as connection:
        bed.ctl("share setup")
        for start in range(0, len(seeds), _TREES_AT_A_TIME):
            yield from play(bed, Cluster(connection), seeds[start : start + _TREES_AT_A_TIME])


def report(tree):
    return "\n".join(
        [*tree.log, f"--- FAILED {len(tree.complaints)} times", *tree.complaints[:_COMPLAINTS_SHOWN]]
    )
