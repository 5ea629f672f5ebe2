# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS with NFS-Ganesha or the kernel's server."""
