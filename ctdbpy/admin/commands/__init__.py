# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands of `ctdbctl`, the API and the web UI, each defined once as a blocking function.

`definition.command` registers a function. Its parameters and the fields of its answer are also those of the
gRPC messages and of `ctdbctl --json`. docs/internals/architecture.md explains how to add one.
"""
