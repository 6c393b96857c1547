# promtool test rules tests/deploy/alerts.yaml
rule_files: [../../deploy/monitoring/alerts.yaml]
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'axon_ready{job="axon"}', values: 1x20 }
      - { series: 'up{job="axon"}', values: 1x20 }
      - { series: 'axon_warning{job="axon", kind="no_fault_tolerance"}', values: 0x20 }
      - { series: 'axon_warning{job="axon", kind="repeated_elections"}', values: 0x20 }
      - { series: 'axon_warning{job="axon", kind="other_cluster"}', values: 0x20 }
      - { series: 'axon_http_requests_total{job="axon", status="200"}', values: 0+100x20 }
      - { series: 'axon_http_requests_total{job="axon", status="503"}', values: 0+1x20 }
      - { series: 'axon_http_requests_total{job="axon", route="/livez"}', values: 0+500x20 }
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="0.01"}', values: 0+100x20 }
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="0.5"}', values: 0+100x20 }
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="+Inf"}', values: 0+100x20 }
      - { series: 'axon_disk_free_bytes{job="axon"}', values: 9000-1x20 }
      - { series: 'axon_disk_low{job="axon"}', values: 0x20 }
      - { series: 'axon_state_differences_total{job="axon"}', values: 0x20 }
      - { series: 'axon_peer_clock_offset_seconds{job="axon", peer="2"}', values: 0x20 }
      - { series: 'axon_tls_certificate_expiry_seconds{job="axon"}', values: 9000000x20 }
      - { series: 'axon_warning{job="axon", kind="archive_lag"}', values: 0x20 }
      - { series: 'axon_warning{job="axon", kind="archive_gap"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS)', eval_time: 20m, exp_samples: [] }
  - name: a restart
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 1x19 0 }
      - { series: 'axon_ready{job="axon"}', values: 1x18 0 0 }
      - { series: 'axon_ready{job="axon", instance="other"}', values: 1x20 }
      - { series: 'axon_warning{job="axon", kind="no_fault_tolerance"}', values: 0x18 1 1 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 20m, exp_samples: [] }
  - name: targets that vanish
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 1 1 stale }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonClusterDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNoQuorum
    interval: 1m
    input_series:
      - { series: 'axon_ready{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNoQuorum", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonClusterDown
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonClusterDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNodeDown
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNodeDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNodeNotReady
    interval: 1m
    input_series:
      - { series: 'axon_ready{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNodeNotReady", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNoFaultTolerance
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="no_fault_tolerance"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNoFaultTolerance", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonRepeatedElections
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="repeated_elections"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonRepeatedElections", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonMembershipDiffers
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="other_cluster"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonMembershipDiffers", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonRequestsFailing
    interval: 1m
    input_series:
      - { series: 'axon_http_requests_total{job="axon", status="200"}', values: 0+100x20 }
      - { series: 'axon_http_requests_total{job="axon", status="503"}', values: 0+10x20 }
      - { series: 'axon_http_requests_total{job="axon", route="/livez"}', values: 0+500x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonRequestsFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonSlowDisk
    interval: 1m
    input_series:
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="0.01"}', values: 0+90x20 }
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="0.5"}', values: 0+100x20 }
      - { series: 'axon_log_sync_duration_seconds_bucket{job="axon", le="+Inf"}', values: 0+100x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonSlowDisk", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonDiskFillingUp
    interval: 1m
    input_series:
      - { series: 'axon_disk_free_bytes{job="axon"}', values: 9000-100x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonDiskFillingUp", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonDiskFull
    interval: 1m
    input_series:
      - { series: 'axon_disk_low{job="axon"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonDiskFull", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonQuotaNearlyFull
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="quota_nearly_full"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonQuotaNearlyFull", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonStateCorrupt
    interval: 1m
    input_series:
      - { series: 'axon_state_differences_total{job="axon"}', values: 0 1x19 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonStateCorrupt", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonClockSkew
    interval: 1m
    input_series:
      - { series: 'axon_peer_clock_offset_seconds{job="axon", peer="2"}', values: -5x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonClockSkew", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonCertificateExpiring
    interval: 1m
    input_series:
      - { series: 'axon_tls_certificate_expiry_seconds{job="axon"}', values: 90000x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonCertificateExpiring", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonArchiveFailing
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="archive_lag"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonArchiveFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonArchiveDamaged
    interval: 1m
    input_series:
      - { series: 'axon_warning{job="axon", kind="archive_gap"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonArchiveDamaged", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
