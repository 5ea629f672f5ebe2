# SPDX-License-Identifier: GPL-3.0-or-later
"""Events of a healthy site that look like faults. None may cost a client its session, a lock or a write.

`table` lists them. Each is a function of a `scene.Scene`. `trial` runs one while clients work, and the soak
draws them, too.
"""
