# SPDX-License-Identifier: GPL-3.0-or-later
"""The soak test: one long-lived cluster, bursts of overlapping faults, and no administrator who helps it.

Read `run` first. `plan` chooses the faults, and `faults` and `hardware` cause them in a `nas`. The
`workloads` write a `history`, which the `checkers` judge. `standing`, `survivor` and `promotion` have
bursts whose faults come in a fixed order. With two `sites`, an administrator changes `rights` meanwhile.
"""
