# SPDX-License-Identifier: GPL-3.0-or-later
# Alerts for Prometheus, from the metrics of ctdbpy-exporter. Each node reports its own view of the cluster.
# Give each cluster a job of its own. A critical alert means that clients cannot work, or that data is in danger.
groups:
  - name: ctdbpy
    rules:
      # A node that is cut off knows nothing about the others, so its view does not count.
      - record: ctdbpy:cut_off
        expr: ctdbpy_cut_off == 1
      - record: ctdbpy:problem
        expr: ctdbpy_problem unless on (job, instance) ctdbpy:cut_off
      # Only nodes that serve know which maintenance has begun or ended.
      - record: ctdbpy:node_in_maintenance
        expr: max by (job, node) (ctdbpy_node_maintenance == 1 and on (job, instance) ctdbpy_recovery_mode == 0)
      - record: ctdbpy:instance_in_maintenance
        expr: last_over_time(ctdbpy_this_node[7d]) and on (job, node) ctdbpy:node_in_maintenance
      - alert: CtdbpyDaemonDown
        expr: ctdbpy_up == 0 unless on (job, instance) ctdbpy:instance_in_maintenance
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "ctdbpyd on {{ $labels.instance }} does not answer"
          what_to_do: "systemctl status ctdbpyd; its log says why it ended"
      - alert: CtdbpyNobodyLeads
        expr: ctdbpy_leader == -1 and on (job, instance) ctdbpy:problem{cause="no_service"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader: too few nodes, or no cluster lock"
          what_to_do: "ctdbctl why"
      - alert: CtdbpyRecovering
        expr: ctdbpy_recovery_mode == 1 and on (job, instance) ctdbpy:problem{cause="no_service"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the databases of {{ $labels.instance }} have been frozen for half a minute"
          what_to_do: "ctdbctl why recovery, which tells of a fence command that fails, too; ctdbctl why"
      - alert: CtdbpyNodeNotWell
        expr: max by (job, node, flag) (ctdbpy_node_flag unless on (job, instance) ctdbpy:cut_off) == 1 unless on (job, node) ctdbpy:node_in_maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.node }} is {{ $labels.flag }}"
          what_to_do: "ctdbctl why {{ $labels.node }}"
      - alert: CtdbpyAddressUnserved
        expr: max by (job, address) (ctdbpy_public_address_owner and on (job, instance) ctdbpy_recovery_mode == 0) == -1 and on (job) ctdbpy:problem{cause="address_unserved"}
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node has the public address {{ $labels.address }}"
          what_to_do: "ctdbctl why {{ $labels.address }}"
      - alert: CtdbpyManyRecoveries
        expr: increase(ctdbpy_recoveries_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was part of more than five recoveries in a quarter of an hour"
          what_to_do: "ctdbctl events"
      - alert: CtdbpyScriptFails
        expr: ctdbpy_event_script_result{event="monitor"} != 0 and ctdbpy_event_script_result{event="monitor"} != -8 unless on (job, instance) ctdbpy:instance_in_maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.script }} says that a service of {{ $labels.instance }} is not well"
          what_to_do: "ctdbctl script status monitor"
      - alert: CtdbpyForgedHeartbeats
        expr: increase(ctdbpy_heartbeats_refused_total{reason!~"old|strange"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses heartbeats from the address of node {{ $labels.node }}: {{ $labels.reason }}"
          what_to_do: "the daemon's log says what is wrong with them; ctdbctl cluster key status"
      - alert: CtdbpyArbiterCannotVote
        expr: ctdbpy_arbiter{state=~"unreachable|not-enrolled"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} would not get the arbiter's vote: {{ $labels.state }}"
          what_to_do: "ctdbctl status; on the arbiter, systemctl status ctdbpy-arbiter"
      - alert: CtdbpyNoService
        # A node that reaches the cluster says so, or all nodes are cut off or down.
        expr: max by (job) (ctdbpy:problem{cause="no_service"}) or (count by (job) (ctdbpy_up or up{job=~".*ctdbpy.*"}) unless on (job) (ctdbpy_up == 1 unless on (job, instance) ctdbpy:cut_off))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node of the cluster serves its clients"
          what_to_do: "ctdbctl status names the cause and its repair"
      - alert: CtdbpyNoHealthyNode
        expr: max by (job) (ctdbpy:problem{cause="no_healthy_node"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node is healthy; the public addresses stay where they are"
          what_to_do: "ctdbctl status names the check that fails"
      - alert: CtdbpyClientsCannotWork
        expr: max by (job, cause) (ctdbpy:problem{cause=~"storage|domain|script"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the nodes serve, but clients cannot work; cause: {{ $labels.cause }}"
          what_to_do: "ctdbctl status names the cause and its repair"
      - alert: CtdbpyNodeCutOff
        expr: ctdbpy:cut_off unless on (job, instance) ctdbpy:instance_in_maintenance
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve, because it reaches too few other nodes"
          what_to_do: "ctdbctl status there, and on another node"
      - alert: CtdbpyNodeSuspended
        expr: max by (job, node) (ctdbpy:problem{cause="node_suspended"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.node }} is suspended: it has no leader, or is not heard by enough nodes"
          what_to_do: "ctdbctl why {{ $labels.node }}"
      - alert: CtdbpyDatabaseDamaged
        expr: max by (job, node) (ctdbpy_problem{cause="database_damaged"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "a persistent database of node {{ $labels.node }} is damaged"
          what_to_do: "ctdbctl status on that node names it; ctdbctl db restore FILE brings a backup back"
      - alert: CtdbpyTrouble
        expr: max by (job, node) (ctdbpy:problem{cause="trouble"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a node serves, and has something that an administrator must fix (node {{ $labels.node }}; empty: several)"
          what_to_do: "ctdbctl status names it and its repair"
      - alert: CtdbpyExporterGone
        expr: up{job=~".*ctdbpy.*"} == 0 unless on (job, instance) ctdbpy:instance_in_maintenance
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "nothing is known of {{ $labels.instance }}: its exporter does not answer"
          what_to_do: "is the host up? systemctl status ctdbpy-exporter"
