# SPDX-License-Identifier: GPL-3.0-or-later
"""Backup of a whole cluster in one file: databases, each node's files, and Samba's secrets, encrypted."""
