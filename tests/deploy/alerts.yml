# Unit tests for dengine/monitoring/alerts.yml; run `promtool test rules tests/deploy/alerts.yml`.
# Job a has the problem and job b is healthy.
rule_files: [../../dengine/monitoring/alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster raises no alerts under load, in an election or in an upgrade
    interval: 15s
    input_series:
      - {series: 'up{job="b", instance="1"}', values: '1x240'}
      - {series: 'dengine_build_info{job="b", instance="1", version="1"}', values: '1x240'}
      - {series: 'dengine_role{job="b", instance="1", role="leader"}', values: '1x100 0 1x139'}
      - {series: 'dengine_commit{job="b", instance="1"}', values: '0+100000x240'}
      - {series: 'dengine_applied{job="b", instance="1"}', values: '0+100000x240'}
      # scraped 10 s after the first instance
      - {series: 'dengine_applied{job="b", instance="2"}', values: '-70000+100000x240'}
      - {series: 'dengine_recovering{job="b", instance="1"}', values: '1x8 0x231'}
      - {series: 'dengine_disk_full{job="b", instance="1"}', values: '0x240'}
      - {series: 'dengine_diverged{job="b", instance="1"}', values: '0x240'}
      - {series: 'dengine_snapshots_failed_total{job="b", instance="1"}', values: '3x240'}
      - {series: 'dengine_sync_duration_seconds_bucket{job="b", instance="1", le="0.1"}',
         values: '0+100x240'}
      - {series: 'dengine_sync_duration_seconds_bucket{job="b", instance="1", le="+Inf"}',
         values: '0+101x240'}
      - {series: 'dengine_tls_certificate_expiry_timestamp_seconds{job="b", instance="1"}',
         values: '2000000x240'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h}

  - name: a rolling restart, and clients that wait for locks
    interval: 15s
    input_series:
      - {series: 'dengine_term{job="b", instance="1"}', values: '3x8 4x8 5x8 6x8 7x8 8x8 9x8 10x100'}
      - {series: 'dengine_http_requests_total{job="b", instance="1", status="503", code="stopped"}',
         values: '0x8 0+500x20 0x150'}
      - {series: 'dengine_http_requests_total{job="b", instance="1", status="409", code="lock_held"}',
         values: '0+500x180'}
      - {series: 'dengine_grpc_requests_total{job="b", instance="1", code="DeadlineExceeded"}',
         values: '0+500x180'}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 40m}

  - name: repeated elections, and requests that keep failing
    interval: 1m
    input_series:
      - {series: 'dengine_term{job="a", instance="1"}', values: '1+1x20'}
      - {series: 'dengine_http_requests_total{job="a", instance="1", status="503", code="overloaded"}',
         values: '0+1x20'}
      - {series: 'dengine_grpc_requests_total{job="a", instance="1", code="ResourceExhausted"}',
         values: '0+1x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="DengineElections"}', value: 1}
          - {labels: '{alertname="DengineRequestsFailing"}', value: 2}

  - name: no leader for longer than an election takes
    interval: 15s
    input_series:
      - {series: 'dengine_role{job="a", instance="1", role="leader"}', values: '1 0x20'}
      - {series: 'dengine_role{job="a", instance="2", role="leader"}', values: '0x20'}
      - {series: 'dengine_role{job="b", instance="1", role="leader"}', values: '0x20'}
      - {series: 'dengine_role{job="b", instance="2", role="leader"}', values: '1x20'}
    alert_rule_test:
      - {alertname: DengineNoLeader, eval_time: 30s}
      - alertname: DengineNoLeader
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: a}
            exp_annotations:
              summary: "a has no leader; writes are timing out"
              description: "Start or reconnect nodes until there is a quorum. `dengine status` shows which
                nodes are missing."
              runbook: docs/troubleshooting.md#denginenoleader

  - name: a node is cut off or cannot keep up, in a cluster that has a leader
    interval: 15s
    input_series:
      - {series: 'dengine_role{job="a", instance="1", role="leader"}', values: '1x20'}
      - {series: 'dengine_unavailable{job="a", instance="1"}', values: '0x20'}
      - {series: 'dengine_leader{job="a", instance="1"}', values: '1x20'}
      - {series: 'dengine_unavailable{job="a", instance="2"}', values: '0 1x20'}
      - {series: 'dengine_leader{job="a", instance="2"}', values: '1 0x20'}
      - {series: 'dengine_role{job="c", instance="1", role="leader"}', values: '0x20'}
      - {series: 'dengine_unavailable{job="c", instance="1"}', values: '1x20'}
    alert_rule_test:
      - {alertname: DengineNodeUnavailable, eval_time: 1m}
      - alertname: DengineNodeUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: "2"}
            exp_annotations:
              summary: "2 of a is running but cannot serve"
              description: "`unavailable` in its /health gives the reason. The cluster stays
                available while it has a quorum."
              runbook: docs/troubleshooting.md#denginenodeunavailable

  - name: all nodes are down or no longer scraped; unrelated jobs are ignored
    interval: 15s
    input_series:
      - {series: 'up{job="a", instance="1"}', values: '1x4 0x20'}
      - {series: 'dengine_build_info{job="a", instance="1"}', values: '1x4 stale'}
      - {series: 'dengine_role{job="a", instance="1", role="leader"}', values: '1x4 stale'}
      - {series: 'up{job="gone", instance="1"}', values: '1x4 stale'}
      - {series: 'dengine_build_info{job="gone", instance="1"}', values: '1x4 stale'}
      - {series: 'up{job="other", instance="1"}', values: '0x25'}
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 3m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="gone"}', value: 1}]

  - name: one node is down, even if it was never up; unrelated jobs are ignored
    interval: 15s
    input_series:
      - {series: 'up{job="a", instance="1"}', values: '1x20'}
      - {series: 'up{job="a", instance="2"}', values: '0x20'}
      - {series: 'up{job="other", instance="3"}', values: '0x20'}
      - {series: 'dengine_build_info{job="a", instance="1", version="1"}', values: '1x20'}
    promql_expr_test:
      - expr: 'count by (alertname, job, instance) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{alertname="DengineNodeDown", job="a", instance="2"}', value: 1}]

  - name: a node has not applied what was committed a minute ago
    interval: 15s
    input_series:
      - {series: 'dengine_commit{job="a", instance="1"}', values: '0+1000x40'}
      - {series: 'dengine_applied{job="a", instance="1"}', values: '0+1000x40'}
      - {series: 'dengine_applied{job="a", instance="2"}', values: '0+500x40'}
      - {series: 'dengine_applied{job="b", instance="2"}', values: '0+500x40'}
      - {series: 'dengine_commit{job="b", instance="2"}', values: '0+500x40'}
    promql_expr_test:
      - expr: 'count by (alertname, job, instance) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{alertname="DengineLag", job="a", instance="2"}', value: 1}]

  - name: conditions that a node reports itself
    interval: 15s
    input_series:
      - {series: 'dengine_disk_full{job="a", instance="1"}', values: '0x10 1x90'}
      - {series: 'dengine_recovering{job="a", instance="2"}', values: '0x10 1x90'}
      - {series: 'dengine_diverged{job="a", instance="3"}', values: '0x10 1x90'}
      - {series: 'dengine_snapshots_failed_total{job="a", instance="4"}', values: '3x50 4x50'}
      - {series: 'dengine_tls_certificate_expiry_timestamp_seconds{job="a", instance="5"}',
         values: '1000000x100'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DengineDiskFull", instance="1"}', value: 1}
          - {labels: '{alertname="DengineRecovering", instance="2"}', value: 1}
          - {labels: '{alertname="DengineDiverged", instance="3"}', value: 1}
          - {labels: '{alertname="DengineSnapshotFailing", instance="4"}', value: 1}
          - {labels: '{alertname="DengineCertificateExpires", instance="5"}', value: 1}

  - name: memory and disk run low
    interval: 1m
    input_series:
      # 1 is healthy, 2 is nearly full, 3 is full, 4 grows, and 5 grows without a limit.
      - {series: 'dengine_memory_bytes{job="a", instance="1"}', values: '5e8x120'}
      - {series: 'dengine_memory_limit_bytes{job="a", instance="1"}', values: '1e9x120'}
      - {series: 'dengine_memory_full{job="a", instance="1"}', values: '0x120'}
      - {series: 'dengine_data_bytes{job="a", instance="1"}', values: '4e8+1000x120'}
      - {series: 'dengine_disk_free_bytes{job="a", instance="1"}', values: '1e9x120'}
      - {series: 'dengine_memory_bytes{job="a", instance="2"}', values: '7e8x120'}
      - {series: 'dengine_memory_limit_bytes{job="a", instance="2"}', values: '1e9x120'}
      - {series: 'dengine_data_bytes{job="a", instance="2"}', values: '6e8x120'}
      - {series: 'dengine_disk_free_bytes{job="a", instance="2"}', values: '1e9x120'}
      - {series: 'dengine_memory_full{job="a", instance="3"}', values: '0x10 1x110'}
      - {series: 'dengine_memory_bytes{job="a", instance="4"}', values: '5e7+1e6x120'}
      - {series: 'dengine_memory_limit_bytes{job="a", instance="4"}', values: '1e9x120'}
      - {series: 'dengine_data_bytes{job="a", instance="4"}', values: '0+1e6x120'}
      - {series: 'dengine_memory_bytes{job="a", instance="5"}', values: '5e7+1e6x120'}
      - {series: 'dengine_memory_limit_bytes{job="a", instance="5"}', values: '0x120'}
      - {series: 'dengine_data_bytes{job="a", instance="5"}', values: '0+1e6x120'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="DengineMemoryHigh", instance="2"}', value: 1}
          - {labels: '{alertname="DengineDiskLow", instance="2"}', value: 1}
          - {labels: '{alertname="DengineMemoryFull", instance="3"}', value: 1}
          - {labels: '{alertname="DengineDataGrowing", instance="4"}', value: 1}

  - name: the table of idempotency results fills
    interval: 15s
    input_series:
      - {series: 'dengine_idempotency_bytes{job="a", instance="1"}', values: '7e8x20'}
      - {series: 'dengine_idempotency_limit_bytes{job="a", instance="1"}', values: '1e9x20'}
      - {series: 'dengine_idempotency_bytes{job="a", instance="2"}', values: '9e8x20'}
      - {series: 'dengine_idempotency_limit_bytes{job="a", instance="2"}', values: '1e9x20'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="DengineIdempotencyTableHigh", instance="2"}', value: 1}

  - name: one fsync in five takes longer than 100 ms
    interval: 15s
    input_series:
      - {series: 'dengine_sync_duration_seconds_bucket{job="a", instance="1", le="0.1"}',
         values: '0+80x100'}
      - {series: 'dengine_sync_duration_seconds_bucket{job="a", instance="1", le="0.5"}',
         values: '0+100x100'}
      - {series: 'dengine_sync_duration_seconds_bucket{job="a", instance="1", le="+Inf"}',
         values: '0+100x100'}
    alert_rule_test:
      - {alertname: DengineSlowSyncs, eval_time: 9m}
      - alertname: DengineSlowSyncs
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: a, instance: 1}
            exp_annotations:
              summary: "The 90th percentile fsync latency of 1 of a is 300ms"
              description: "Check for other writers on this disk and for volume throttling. Writes wait
                for an fsync on a majority of the nodes."
              runbook: docs/troubleshooting.md#dengineslowsyncs
