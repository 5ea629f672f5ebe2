# SPDX-License-Identifier: GPL-3.0-or-later
"""IP addresses, TCP connections and the packet filter of this host."""
