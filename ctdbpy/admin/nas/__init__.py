# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands' side of the desired state: how a change is committed, and the format of nas.yaml."""
