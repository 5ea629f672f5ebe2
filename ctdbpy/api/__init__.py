# SPDX-License-Identifier: GPL-3.0-or-later
"""Network front ends: the gRPC API, the web UI, and the Prometheus exporter with its health probes."""
