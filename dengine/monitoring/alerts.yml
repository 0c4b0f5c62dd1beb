# Prometheus alerting rules for dengine. List this file under `rule_files`.
# Scrape each cluster as a separate job. See docs/monitoring.md for a complete configuration.
groups:
  - name: dengine
    rules:
      - alert: DengineNoLeader
        # If all nodes are down, there are no role metrics. A job then counts as a cluster if it
        # reported dengine_build_info within a day, or while it has targets and this alert fires.
        expr: max by (job) (dengine_role{role="leader"}) == 0
          or (group by (job) (last_over_time(dengine_build_info[1d])
                              or ALERTS{alertname="DengineNoLeader"} and on (job) up)
              unless on (job) up == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader; writes are timing out"
          description: "Start or reconnect nodes until there is a quorum. `dengine status` shows
            which nodes are missing."
          runbook: docs/troubleshooting.md#denginenoleader

      - alert: DengineNodeDown
        # A job counts as a cluster if it reported dengine_build_info within a day.
        expr: up == 0 and on (job) group by (job) (last_over_time(dengine_build_info[1d]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is down"
          description: "Check the end of the node's log and restart it. The cluster stays available
            while it has a quorum."
          runbook: docs/troubleshooting.md#denginenodedown

      - alert: DengineNodeUnavailable
        # If no node has a leader, DengineNoLeader fires instead.
        expr: (dengine_unavailable == 1 or dengine_leader == 0)
          and on (job) dengine_role{role="leader"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is running but cannot serve"
          description: "`unavailable` in its /health gives the reason. The cluster stays available
            while it has a quorum."
          runbook: docs/troubleshooting.md#denginenodeunavailable

      - alert: DengineElections
        # A rolling restart changes the term at most once for each of up to seven voters.
        expr: max by (job) (changes(dengine_term[30m])) > 7
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value }} times in half an hour"
          description: "Look for busy, paused or disconnected nodes in the logs. Writes pause during
            each election."
          runbook: docs/troubleshooting.md#dengineelections

      - alert: DengineRequestsFailing
        # A full disk or memory (507) has its own alerts, and 501 is the caller's mistake.
        expr: sum by (job, instance, code) (
            rate(dengine_http_requests_total{status=~"500|503|504"}[3m])
            or rate(dengine_grpc_requests_total{code=~"Internal|ResourceExhausted|Unavailable"}[3m])
          ) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} keeps failing requests with
            {{ $labels.code }}"
          description: "If that is a limit, the node's log names the clients that meet it."
          runbook: docs/troubleshooting.md#denginerequestsfailing

      - alert: DengineLag
        # Measured in time, not entries, because the nodes are scraped at different moments.
        expr: dengine_applied < on (job) group_left () max by (job) (dengine_commit offset 1m)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is more than a minute behind"
          description: "Check that its peers can reach it, and that its disk and CPU are not
            overloaded."
          runbook: docs/troubleshooting.md#denginelag

      - alert: DengineDiskFull
        expr: dengine_disk_full == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} is full"
          description: "Free some space, but do not delete any dengine files. Writes resume without
            a restart."
          runbook: docs/troubleshooting.md#denginediskfull

      - alert: DengineDiskLow
        # The next snapshot and the log that it replaces are each about as large as the data.
        expr: dengine_disk_free_bytes < 2 * dengine_data_bytes + 128 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} has only
            {{ $value | humanize1024 }}B free"
          description: "Free some space or enlarge the volume."
          runbook: docs/troubleshooting.md#denginedisklow

      - alert: DengineMemoryFull
        expr: dengine_memory_full == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The memory of {{ $labels.instance }} of {{ $labels.job }} is full"
          description: "Delete keys or raise the limit. New data is refused unless a majority of
            the nodes has room, and this node may be killed if it has."
          runbook: docs/troubleshooting.md#denginememoryfull

      - alert: DengineMemoryHigh
        expr: dengine_memory_bytes / (dengine_memory_limit_bytes > 0) > 0.65
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} uses
            {{ $value | humanizePercentage }} of its memory limit"
          description: "Delete keys or raise the limit. At about 75%, new data is refused."
          runbook: docs/troubleshooting.md#denginememoryhigh

      - alert: DengineIdempotencyTableHigh
        expr: dengine_idempotency_bytes / dengine_idempotency_limit_bytes > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The table of idempotency results of {{ $labels.instance }} of {{ $labels.job }}
            is {{ $value | humanizePercentage }} full"
          description: "Write in batches, or raise limits.idempotency_bytes. Once it is full, writes
            from clients and proxies are refused."
          runbook: docs/troubleshooting.md#dengineidempotencytablehigh

      - alert: DengineDataGrowing
        expr: dengine_memory_bytes + 86400 * (deriv(dengine_data_bytes[6h]) > 0)
          > 0.75 * (dengine_memory_limit_bytes > 0)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The data of {{ $labels.job }} will fill the memory of {{ $labels.instance }}
            within a day"
          description: "Find out what writes the new keys, or raise the memory limit."
          runbook: docs/troubleshooting.md#denginedatagrowing

      - alert: DengineSnapshotFailing
        expr: increase(dengine_snapshots_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot write a snapshot"
          description: "Check the node's log: the disk is full or faulty. Until a snapshot succeeds,
            the Raft log keeps growing and restarts take longer."
          runbook: docs/troubleshooting.md#denginesnapshotfailing

      - alert: DengineCertificateExpires
        expr: dengine_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} of {{ $labels.job }} expires in
            {{ $value | humanizeDuration }}"
          description: "Replace the certificate. Connections will fail once it has expired."
          runbook: docs/troubleshooting.md#denginecertificateexpires

      - alert: DengineSlowSyncs
        expr: histogram_quantile(0.9, rate(dengine_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 90th percentile fsync latency of {{ $labels.instance }} of {{ $labels.job }}
            is {{ $value | humanizeDuration }}"
          description: "Check for other writers on this disk and for volume throttling. Writes wait
            for an fsync on a majority of the nodes."
          runbook: docs/troubleshooting.md#dengineslowsyncs

      - alert: DengineRecovering
        expr: dengine_recovering == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} may have lost acknowledged entries
            and is not catching up"
          description: "Start all nodes of the cluster and check that they can reach each other."
          runbook: docs/troubleshooting.md#denginerecovering

      - alert: DengineDiverged
        expr: dengine_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The log of {{ $labels.instance }} of {{ $labels.job }} has diverged from the
            leader's"
          description: "Replace the node. It no longer acknowledges writes or votes."
          runbook: docs/troubleshooting.md#denginediverged
