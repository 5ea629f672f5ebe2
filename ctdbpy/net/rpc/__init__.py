# SPDX-License-Identifier: GPL-3.0-or-later
"""ONC-RPC calls, for checks of NFS services."""
