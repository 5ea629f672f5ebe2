# SPDX-License-Identifier: GPL-3.0-or-later
"""The simulator for the desired state: three agents with the real code, on models of hosts and servers."""
