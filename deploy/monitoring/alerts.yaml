# Alert rules for Prometheus. Each cluster is a job whose name begins with "axon".
groups:
  - name: axon
    rules:
      # Each node evaluates the cluster's health and decides when a finding has lasted long enough
      # to alert. A partitioned node sees no quorum, so its findings count only if no other node
      # sees the cluster as writable.
      - record: job:axon_finding:max
        expr: >
          max by (job, kind, severity, member) (
            axon_finding and on (job, instance)
            (axon_cluster_writable == on (job) group_left max by (job) (axon_cluster_writable))
          )
      - alert: AxonCritical
        expr: job:axon_finding:max{severity="critical"} == 1
        labels: { severity: critical }
        annotations:
          summary: "Writes are failing or data is at risk: {{ $labels.kind }} {{ $labels.member }}"
          runbook: docs/troubleshooting.md#axoncritical
      - alert: AxonWarning
        expr: job:axon_finding:max{severity="warning"} == 1
        labels: { severity: warning }
        annotations:
          summary: "The cluster needs attention: {{ $labels.kind }} {{ $labels.member }}"
          runbook: docs/troubleshooting.md#axonwarning

      # These rules cover trends, and problems that a node cannot report about itself.
      - alert: AxonClusterDown
        expr: group by (job) (last_over_time(up{job=~"axon.*"}[1d])) unless on (job) up == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node can be scraped."
          runbook: docs/troubleshooting.md#axonclusterdown
      - alert: AxonNoMember
        expr: group by (job) (axon_ready) unless on (job) axon_cluster_writable
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Nodes are running, but none of them is a member of a cluster."
          runbook: docs/troubleshooting.md#axonnomember
      - alert: AxonNodeDown
        expr: up{job=~"axon.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The node cannot be scraped."
          runbook: docs/troubleshooting.md#axonnodedown
      - alert: AxonStateDiffered
        expr: increase(axon_state_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "A replica's state differed from the other replicas within the last hour."
          runbook: docs/troubleshooting.md#axonstatediffered
      - alert: AxonRequestsFailing
        expr: >
          sum by (job) (rate(axon_http_requests_total{status=~"5..|429", route!~"/livez|/readyz|/health|/metrics"}[5m]))
          / sum by (job) (rate(axon_http_requests_total{route!~"/livez|/readyz|/health|/metrics"}[5m])) > 0.05
          or sum by (job) (rate(axon_store_calls_total{result="unavailable"}[5m]))
          / sum by (job) (rate(axon_store_calls_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 5% of requests are failing or being throttled."
          runbook: docs/troubleshooting.md#axonrequestsfailing
      - alert: AxonDiskFillingUp
        expr: predict_linear(axon_disk_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "At the current rate, the disk will be full within four hours."
          runbook: docs/troubleshooting.md#axondiskfillingup
