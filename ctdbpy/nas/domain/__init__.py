# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state's part of a domain: the end of a join, and the names in the shares' lists."""
