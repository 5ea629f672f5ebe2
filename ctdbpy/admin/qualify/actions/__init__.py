# SPDX-License-Identifier: GPL-3.0-or-later
"""What hands do on a node: small steps on files, and loops that several hands run at the same time.

Each module lists its deeds in DEEDS, by name. A deed gets the hand's state and named JSON values, and returns
a JSON value. It raises OSError if the system refuses it.
"""
