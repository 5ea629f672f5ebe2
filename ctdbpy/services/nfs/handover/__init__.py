# SPDX-License-Identifier: GPL-3.0-or-later
"""Nothing imports this package: the hand-over is `ctdbpy.servers.nfs.handover`.

A running hand-over exits when this file is gone, because the package has been removed.
"""
