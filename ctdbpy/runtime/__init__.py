# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs the events, jobs and node actions that subjects declare, and gives them building blocks.

It imports no subject. Start with `declarations` and `node`.
"""
