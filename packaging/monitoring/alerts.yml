# Alert rules for Plait's metrics; docs/how-to/monitoring.md says how to load them.
groups:
  - name: plait
    rules:
      - alert: PlaitAgentDown
        expr: up{job="plait"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The agent at {{ $labels.instance }} does not answer. Its host forwards, but follows no changes."
          action: "systemctl status plait-agent"
      - alert: PlaitComponentFailing
        expr: plait_component_ok == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} is not well at {{ $labels.instance }}."
          action: "plait status"
      - alert: PlaitPortNotUp
        expr: plait_port_not_up_seconds{state=~"error|pending"} > 120
        labels: {severity: critical}
        annotations:
          summary: "A port at {{ $labels.instance }} has not been up for {{ $value | humanizeDuration }}: {{ $labels.state }}."
          action: "plait port list --all-projects"
      - alert: PlaitFlowsBehind
        expr: plait_flows_pending > 0 and increase(plait_flow_mods_total[2m]) == 0 or plait_flows_refused > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The switch at {{ $labels.instance }} lacks flows, so rules may not be in force."
          action: "plait status"
      - alert: PlaitHostsUnheard
        expr: plait_hosts_unheard > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no answer by {{ $labels.by }} from hosts that are alive: {{ $value }}."
          action: "plait status; plait gossip members; then the firewalls between these hosts"
      - alert: PlaitStoreSlow
        expr: histogram_quantile(0.9, sum by (instance, le) (rate(plait_store_request_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A tenth of the store's answers to {{ $labels.instance }} take more than half a second."
          action: "plait status; then the disks of the store's servers"
      - alert: PlaitConntrackNearlyFull
        expr: plait_conntrack_entries / plait_conntrack_entries_limit > 0.8
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The connection tracker at {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          action: "raise net.netfilter.nf_conntrack_max, or in userspace: ovs-appctl dpctl/ct-set-maxconns"
      - alert: PlaitPuntsDropped
        expr: rate(plait_punts_dropped_total[5m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Endpoints at {{ $labels.instance }} send more {{ $labels.reason }} packets than the agent takes."
          action: "plait observe --verdict drop"
      - alert: PlaitNotWell
        expr: sum(max by (severity) (plait_cluster_problems)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Problems that plait status shows: {{ $value }}."
          action: "plait status"
      - alert: PlaitHostDead
        expr: max(plait_cluster_hosts{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Hosts that are known and dead: {{ $value }}."
          action: "plait status; start their agents, or plait host delete"
      - alert: PlaitSubnetNearlyFull
        expr: max(plait_cluster_addresses_used_ratio) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A subnet has given out {{ $value | humanizePercentage }} of its addresses."
          action: "plait subnet list --all-projects"
      - alert: PlaitStoreProblems
        expr: max(plait_cluster_store_problems) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The store has a problem that may stop writes."
          action: "plait status"
