# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes SMB shares and NFS exports on all nodes."""
