# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB with Samba's daemons."""
