# SPDX-License-Identifier: GPL-3.0-or-later
"""The exhaustive search: every path of a small simulated cluster within stated bounds, without randomness.

`bounds` lists what is searched, `faults` what can go wrong. `paths` runs one path, `choices` finds where it
can branch, and `tree` follows all branches. docs/internals/testing.md says what is covered and what is not.
"""
