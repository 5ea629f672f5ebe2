# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB, by Samba's daemons."""
