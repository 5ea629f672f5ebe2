# SPDX-License-Identifier: GPL-3.0-or-later
# What the core asks of the engine in a cluster over several sites.

from ctdbpy.store.relays cimport Relays

cdef class Sites(Relays):
    pass
