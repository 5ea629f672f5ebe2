# SPDX-License-Identifier: GPL-3.0-or-later
"""The servers of a node, and what they need: SMB, NFS, iSCSI, the domain, storage and routing."""
