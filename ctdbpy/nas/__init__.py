# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state: shares, exports, targets and accounts, and how each node makes them so.

    core/, kinds/               pure: the interface of a kind, and one module or folder for each
    entries, document, compat   pure: the table of kinds, and the stored forms
    store, commit, history      the document in its database
    planning/, reconciling/     a change before its commit, and a node's run after it
    hosts/                      the real host behind the interfaces of `core.ports`
    access/, grants/            who can do what with files, and how a command changes that
    adoption/, domain/, audit/  what was made by hand, a domain's names, and who has changed what

docs/internals/desired-state.md has the design.
"""
