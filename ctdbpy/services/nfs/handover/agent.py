# SPDX-License-Identifier: GPL-3.0-or-later
"""Nothing imports this module.

A running hand-over of release 0.4 exits when this file is gone. An upgrade of the package would then leave
the node without one until its next event, and make all its clients reclaim.
"""
