# SPDX-License-Identifier: GPL-3.0-or-later
"""The logic of the event scripts: each `eventscripts/NN.name.script` hands its event to a module here."""
