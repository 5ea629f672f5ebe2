# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB clients for the demo, tests and benchmarks."""
