# SPDX-License-Identifier: GPL-3.0-or-later
"""Clusters over several sites: the main site, and remote nodes behind a WAN link."""
