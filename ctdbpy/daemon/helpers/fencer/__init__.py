# SPDX-License-Identifier: GPL-3.0-or-later
"""The fencer: a process that operates the built-in fence devices, even if the host is out of memory."""
