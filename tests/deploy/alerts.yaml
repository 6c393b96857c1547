# promtool test rules tests/deploy/alerts.yaml
rule_files: [../../deploy/monitoring/alerts.yaml]
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 1x20 }
      - { series: 'axon_cluster_writable{job="axon", instance="a"}', values: 1x20 }
      - { series: 'axon_finding{job="axon", instance="a", kind="distant_voter", severity="info"}', values: 0x20 }
      - { series: 'axon_http_requests_total{job="axon", status="200"}', values: 0+100x20 }
      - { series: 'axon_http_requests_total{job="axon", status="503"}', values: 0+1x20 }
      - { series: 'axon_http_requests_total{job="axon", route="/livez"}', values: 0+500x20 }
      - { series: 'axon_disk_free_bytes{job="axon"}', values: 9000-1x20 }
      - { series: 'axon_state_differences_total{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS)', eval_time: 20m, exp_samples: [] }
  - name: a restart
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 1x19 0 }
      - { series: 'up{job="axon", instance="a"}', values: 1x20 }
      - { series: 'axon_cluster_writable{job="axon", instance="a"}', values: 1x20 }
      - { series: 'axon_finding{job="axon", instance="a", kind="member_unreachable", severity="warning"}', values: _x19 0 0 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 20m, exp_samples: [] }
  - name: a node that is cut off raises no critical alert
    interval: 1m
    input_series:
      - { series: 'axon_cluster_writable{job="axon", instance="a"}', values: 1x20 }
      - { series: 'axon_cluster_writable{job="axon", instance="b"}', values: 0x20 }
      - { series: 'axon_finding{job="axon", instance="b", kind="no_quorum", severity="critical"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS)', eval_time: 20m, exp_samples: [] }
  - name: targets that vanish
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 1 1 stale }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonClusterDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: one alert for a finding that two nodes report
    interval: 1m
    input_series:
      - { series: 'axon_cluster_writable{job="axon", instance="a"}', values: 0x20 }
      - { series: 'axon_cluster_writable{job="axon", instance="b"}', values: 0x20 }
      - { series: 'axon_finding{job="axon", instance="a", kind="read_only", severity="critical"}', values: 1x20 }
      - { series: 'axon_finding{job="axon", instance="b", kind="read_only", severity="critical"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonCritical", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonWarning
    interval: 1m
    input_series:
      - { series: 'axon_cluster_writable{job="axon", instance="a"}', values: 1x20 }
      - { series: 'axon_finding{job="axon", instance="a", kind="clock_skew", severity="warning"}', values: 1x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonWarning", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonClusterDown
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonClusterDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNoMember
    interval: 1m
    input_series:
      - { series: 'axon_ready{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNoMember", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonNodeDown
    interval: 1m
    input_series:
      - { series: 'up{job="axon"}', values: 0x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonNodeDown", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonStateDiffered
    interval: 1m
    input_series:
      - { series: 'axon_state_differences_total{job="axon"}', values: 0 1x19 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonStateDiffered", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonRequestsFailing
    interval: 1m
    input_series:
      - { series: 'axon_http_requests_total{job="axon", status="200"}', values: 0+100x20 }
      - { series: 'axon_http_requests_total{job="axon", status="503"}', values: 0+10x20 }
      - { series: 'axon_http_requests_total{job="axon", route="/livez"}', values: 0+500x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonRequestsFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonRequestsFailing in a service that embeds a replica
    interval: 1m
    input_series:
      - { series: 'axon_store_calls_total{job="axon", result="ok"}', values: 0+100x20 }
      - { series: 'axon_store_calls_total{job="axon", result="unavailable"}', values: 0+10x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonRequestsFailing", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
  - name: AxonDiskFillingUp
    interval: 1m
    input_series:
      - { series: 'axon_disk_free_bytes{job="axon"}', values: 9000-100x20 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="AxonDiskFillingUp", alertstate="firing"})', eval_time: 20m, exp_samples: [{ value: 1 }] }
