# Alert rules for Prometheus. Each cluster is a job whose name begins with "axon".
groups:
  - name: axon
    rules:
      - alert: AxonNoQuorum
        expr: max by (job) (axon_ready) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node is ready, usually for lack of a majority: writes fail."
          runbook: docs/runbook.md#axonnoquorum
      - alert: AxonClusterDown
        expr: group by (job) (last_over_time(up{job=~"axon.*"}[1d])) unless on (job) up == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node can be scraped."
          runbook: docs/runbook.md#axonclusterdown
      - alert: AxonNodeDown
        expr: up{job=~"axon.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The node cannot be scraped."
          runbook: docs/runbook.md#axonnodedown
      - alert: AxonNodeNotReady
        expr: axon_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The node runs, but cannot serve."
          runbook: docs/runbook.md#axonnodenotready
      - alert: AxonNoFaultTolerance
        expr: max by (job) (axon_warning{kind="no_fault_tolerance"}) == 1
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "Writes stop if another voter fails."
          runbook: docs/runbook.md#axonnofaulttolerance
      - alert: AxonRepeatedElections
        expr: max by (job) (axon_warning{kind="repeated_elections"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Leaders keep failing."
          runbook: docs/runbook.md#axonrepeatedelections
      - alert: AxonMembershipDiffers
        expr: axon_warning{kind=~"membership_differs|other_cluster"} == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The node's list of members is not its cluster."
          runbook: docs/runbook.md#axonmembershipdiffers
      - alert: AxonRequestsFailing
        expr: >
          sum by (job) (rate(axon_http_requests_total{status=~"5..|429", route!~"/livez|/readyz|/health|/metrics"}[5m]))
          / sum by (job) (rate(axon_http_requests_total{route!~"/livez|/readyz|/health|/metrics"}[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of the requests fail or are throttled."
          runbook: docs/runbook.md#axonrequestsfailing
      - alert: AxonSlowDisk
        expr: histogram_quantile(0.99, rate(axon_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Syncs of the log take about 100 ms or more."
          runbook: docs/runbook.md#axonslowdisk
      - alert: AxonDiskFillingUp
        expr: predict_linear(axon_disk_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "At this rate, the disk is full within four hours."
          runbook: docs/runbook.md#axondiskfillingup
      - alert: AxonDiskFull
        expr: axon_disk_low == 1 or ignoring (kind) axon_warning{kind="disk_too_small"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The node has too little disk space for writes."
          runbook: docs/runbook.md#axondiskfull
      - alert: AxonQuotaNearlyFull
        expr: max by (job) (axon_warning{kind="quota_nearly_full"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A quota is at least 80 % full."
          runbook: docs/runbook.md#axonquotanearlyfull
      - alert: AxonStateCorrupt
        expr: axon_state_corruption_suspected == 1 or increase(axon_state_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The state of a replica is damaged, or differs from the others."
          runbook: docs/runbook.md#axonstatecorrupt
      - alert: AxonClockSkew
        expr: min without (peer) (abs(axon_peer_clock_offset_seconds)) > 2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The node's clock differs from all others."
          runbook: docs/runbook.md#axonclockskew
      - alert: AxonCertificateExpiring
        expr: axon_tls_certificate_expiry_seconds - time() < 7 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The node's certificate expires within a week."
          runbook: docs/runbook.md#axoncertificateexpiring
      - alert: AxonArchiveFailing
        expr: axon_warning{kind=~"archive_error|archive_lag|archive_missing"} == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The node cannot use the archive, or the archive is behind."
          runbook: docs/runbook.md#axonarchivefailing
      - alert: AxonArchiveDamaged
        expr: max by (job, kind) (axon_warning{kind=~"archive_gap|archive_unverified"}) == 1
        labels: { severity: warning }
        annotations:
          summary: "A part of the archive cannot be restored, or is not verified."
          runbook: docs/runbook.md#axonarchivedamaged
