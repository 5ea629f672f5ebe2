# SPDX-License-Identifier: GPL-3.0-or-later
"""A quick Linux client in the lab: Debian's user-mode-linux, which has the kernel's NFS and SMB clients."""
