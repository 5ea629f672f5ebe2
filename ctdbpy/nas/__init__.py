# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state: shares, exports, targets and accounts, and how each node makes them so.

    core/, kinds/                     pure: the interface of a kind, and one module or folder for each
    entries, document, compat         pure: the table of kinds, and the stored forms
    planner, convergence              pure: a change before its commit, and a node's run after it
    hosts/                            the real host behind the interfaces of `core.ports`
    survey, commit, reconciler, node  connect those; the other modules are node actions of single commands

docs/internals/desired-state.md has the design.
"""
