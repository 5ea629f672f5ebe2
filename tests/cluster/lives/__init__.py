# SPDX-License-Identifier: GPL-3.0-or-later
"""A seeded test that takes a cluster through years of commands and losses.

life           plays a seed: the cluster's first day, its steps, and the checks after each
steps          what can happen, and when
administrator  runs a command, and follows its advice
model          what the manual promises by now: when the cluster serves, and who may do what
checkers       ask clients and hosts whether that is so
hosts          the lab
"""
