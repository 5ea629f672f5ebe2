# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl demo`: three daemons on loopback, for any user. The lab's demo shares its screen and result."""
