# SPDX-License-Identifier: GPL-3.0-or-later
"""The models keep the contract that the real servers keep."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.simulation.nas import contract
from tests.simulation.nas.checkers import served_by
from tests.simulation.nas.run import Simulation


class Models(Simulation):
    def put(self, value):
        return self.change({value.key: value})

    def remove(self, value):
        assert self.change({value.key: None})

    def served(self):
        return map(served_by, self.world.nodes)


@pytest.mark.parametrize("case", contract.CASES)
def test_the_models_keep_the_contract(case):
    with closing(Models(seed=1)) as models:
        contract.check(models, case)
