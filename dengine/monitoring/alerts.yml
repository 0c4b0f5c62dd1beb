# What an operator of dengine has to know, for Prometheus: name this file under `rule_files`.
# Each cluster is a job of its own. docs/run.md has the whole configuration.
groups:
  - name: dengine
    rules:
      - alert: DengineNoLeader
        # When no node answers there are no roles either. A job is a cluster if one of its nodes
        # said so within a day, or for as long as it has targets and this alert fires.
        expr: max by (job) (dengine_role{role="leader"}) == 0
          or (group by (job) (last_over_time(dengine_build_info[1d])
                              or ALERTS{alertname="DengineNoLeader"} and on (job) up)
              unless on (job) up == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader: writes wait, and fail after some seconds"
          description: "Start or connect nodes until a majority is connected; `dengine status` names
            those that are missing."
          runbook: docs/trouble.md#denginenoleader

      - alert: DengineNodeDown
        # A job is a cluster if one of its nodes said so within a day.
        expr: up == 0 and on (job) group by (job) (last_over_time(dengine_build_info[1d]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not answer"
          description: "Look at the last line of its log, and start it again. The others go on while
            they are a majority."
          runbook: docs/trouble.md#denginenodedown

      - alert: DengineLag
        # Not in entries: nodes are asked at different moments, between which many may come.
        expr: dengine_applied < on (job) group_left () max by (job) (dengine_commit offset 1m)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is more than a minute behind"
          description: "Look whether the other nodes reach it, and whether its disk or its processor
            is busy with something else."
          runbook: docs/trouble.md#denginelag

      - alert: DengineDiskFull
        expr: dengine_disk_full == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} is full"
          description: "Make room, but delete none of the files of dengine. Writes go on without a
            restart."
          runbook: docs/trouble.md#denginediskfull

      - alert: DengineSnapshotFailing
        expr: increase(dengine_snapshots_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} cannot write a snapshot"
          description: "Its log says why: there is no room, or the disk is bad. Until one succeeds the
            log grows, and a start takes longer."
          runbook: docs/trouble.md#denginesnapshotfailing

      - alert: DengineCertificateExpires
        expr: dengine_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} of {{ $labels.job }} ends in
            {{ $value | humanizeDuration }}"
          description: "Put a new one in its place before that: afterwards nobody connects."
          runbook: docs/trouble.md#denginecertificateexpires

      - alert: DengineSlowSyncs
        expr: histogram_quantile(0.9, rate(dengine_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One of ten syncs of {{ $labels.instance }} of {{ $labels.job }} takes more than
            {{ $value | humanizeDuration }}"
          description: "Look for other programs that write to this disk, and for a throttled volume.
            Writes wait for the syncs of a majority."
          runbook: docs/trouble.md#dengineslowsyncs

      - alert: DengineRecovering
        expr: dengine_recovering == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} may have forgotten what it
            acknowledged, and does not catch up"
          description: "Start all nodes of the cluster, and look whether they reach each other."
          runbook: docs/trouble.md#denginerecovering

      - alert: DengineDiverged
        expr: dengine_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The log of {{ $labels.instance }} of {{ $labels.job }} is not the one of its
            leader"
          description: "Replace the node: it acknowledges nothing, and does not vote."
          runbook: docs/trouble.md#denginediverged

      - alert: DengineLevelKept
        expr: max by (job, node, why) (dengine_level_kept) == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "Node {{ $labels.node }} keeps {{ $labels.job }} at an older level: it
            {{ $labels.why }}"
          description: "Upgrade or start it, or remove it from the cluster, to use what only the newer
            version knows."
          runbook: docs/trouble.md#denginelevelkept
