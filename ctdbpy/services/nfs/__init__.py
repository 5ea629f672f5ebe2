# SPDX-License-Identifier: GPL-3.0-or-later
"""What the NFS service starts or watches."""
