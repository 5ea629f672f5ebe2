# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads an administrator's files and returns immutable settings.

Start with `configuration`, which reads everything. It uses `yaml` for cluster.yaml (one file for the whole
cluster), `legacy` for upstream's files, and `schema` for both. This module
imports nothing, so that a tool that only needs a path starts quickly.
"""
