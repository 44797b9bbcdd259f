# Each test has a deployment or node that must alert, beside others that come close and must not.
rule_files: [../millrace.rules.yaml]
tests:
  - name: nothing is scraped
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: 1x30}
      - {series: 'up{job="millrace"}', values: _x15 1x15}
    promql_expr_test:
      - expr: &firing sum by (alertname, severity, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MillraceNotScraped",severity="critical"}', value: 1}]
      - {expr: *firing, eval_time: 20m}

  - name: one node down is a warning, and all nodes down is critical
    interval: 1m
    input_series:
      - {series: 'up{job="millrace",instance="a"}', values: 1x30}
      - {series: 'up{job="millrace",instance="b"}', values: 1 0x30}
      - {series: 'up{job="millrace",instance="restarts"}', values: 1x3 0x2 1x30}
      - {series: 'up{job="millrace-standalone",instance="c"}', values: 1 0x30}
      - {series: 'up{job="other",instance="d"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MillraceNodeDown",severity="warning",job="millrace",instance="b"}', value: 1}
          - {labels: '{alertname="MillraceDown",severity="critical",job="millrace-standalone"}', value: 1}

  - name: a cache that is up does not hide that all nodes are down
    interval: 1m
    input_series:
      - {series: 'up{job="millrace",instance="cache"}', values: 1x30}
      - {series: 'millrace_build_info{job="millrace",instance="cache"}', values: 1x30}
      - {series: 'up{job="millrace",instance="a"}', values: 1x9 0x20}
      - {series: 'millrace_build_info{job="millrace",instance="a"}', values: 1x9 stale}
      - {series: 'millrace_raft_term{job="millrace",instance="a"}', values: 1x9 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="MillraceNodeDown",severity="warning",job="millrace",instance="a"}', value: 1}
          - {labels: '{alertname="MillraceDown",severity="critical",job="millrace"}', value: 1}

  - name: server errors
    interval: 1m
    input_series:
      - &up {series: 'up{job="millrace"}', values: 1x200}
      - {series: 'millrace_responses_total{job="millrace",code="ok",status="200"}', values: 0+980x30}
      - {series: 'millrace_responses_total{job="millrace",code="hot_server",status="502"}', values: 0+20x30}
      - {series: 'millrace_responses_total{job="millrace-few",code="ok",status="200"}', values: 0+995x30}
      - {series: 'millrace_responses_total{job="millrace-few",code="other",status="500"}', values: 0+5x30}
      - {series: 'millrace_responses_total{job="millrace-clients",code="authn",status="401"}', values: 0+500x30}
      - {series: 'millrace_responses_total{job="millrace-clients",code="not_implemented",status="501"}', values: 0+9x30}
      - {series: 'millrace_responses_total{job="millrace-stops",code="server_draining",status="503"}', values: 0+9x30}
      - {series: 'millrace_responses_total{job="millrace-idle",code="other",status="500"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
    alert_rule_test:
      - alertname: MillraceServerErrors
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: millrace}
            exp_annotations:
              summary: 2% of the requests to millrace fail with a server error
              description: Find the error code in millrace_responses_total, and check "millrace cluster status".
              runbook: docs/operate/troubleshooting.md#a-running-node-misbehaves

  - name: slow appends
    interval: 1m
    input_series:
      - *up
      # 2% take over 1 s, and 2% over 100 ms.
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="standard",le="1.0"}', values: 0+980x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="standard",le="2.5"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="standard",le="+Inf"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="express",le="0.1"}', values: 0+980x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="express",le="0.25"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace",class="express",le="+Inf"}', values: 0+1000x30}
      # 0.5% do.
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="standard",le="1.0"}', values: 0+995x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="standard",le="2.5"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="standard",le="+Inf"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="express",le="0.1"}', values: 0+995x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="express",le="0.25"}', values: 0+1000x30}
      - {series: 'millrace_append_seconds_bucket{job="millrace-ok",class="express",le="+Inf"}', values: 0+1000x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MillraceStandardAppendsSlow",severity="warning",job="millrace"}', value: 1}
          - {labels: '{alertname="MillraceExpressAppendsSlow",severity="warning",job="millrace"}', value: 1}

  - name: two replica stores on one node, not one on each of two
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_condition{job="millrace",instance="a",name="zone_refuses"}', values: 1 1}
      - {series: 'millrace_condition{job="millrace",instance="a",name="zone_foreign"}', values: 0 1}
      - {series: 'millrace_condition{job="millrace",instance="b",name="zone_refuses"}', values: 1 1}
    promql_expr_test:
      - {expr: 'ALERTS{severity="critical"}', eval_time: 0m}
      - expr: sum by (alertname, instance) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceTwoZonesUnusable",instance="a"}', value: 1}]

  - name: old backups
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_backup_interval_seconds{job="millrace",instance="a"}', values: 3600x200}
      - {series: 'millrace_backup_newest_timestamp_seconds{job="millrace",instance="a"}', values: 60x200}
      # The leader has made new ones.
      - {series: 'millrace_backup_interval_seconds{job="millrace-ok",instance="b"}', values: 3600x200}
      - {series: 'millrace_backup_newest_timestamp_seconds{job="millrace-ok",instance="b"}', values: 0x200}
      - {series: 'millrace_backup_newest_timestamp_seconds{job="millrace-ok",instance="c"}', values: 0+60x200}
      - {series: 'millrace_backup_interval_seconds{job="millrace-unscheduled",instance="d"}', values: 0x200}
      - {series: 'millrace_backup_newest_timestamp_seconds{job="millrace-unscheduled",instance="d"}', values: 0x200}
    promql_expr_test:
      - {expr: *firing, eval_time: 130m}
      - expr: *firing
        eval_time: 140m
        exp_samples: [{labels: '{alertname="MillraceBackupTooOld",severity="warning",job="millrace"}', value: 1}]

  - name: elections, more than those of a rolling restart
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_raft_term{job="millrace",instance="a"}', values: 1+1x30}
      - {series: 'millrace_raft_term{job="millrace-restarts",instance="b"}', values: 1+1x5 6x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 13m
        exp_samples: [{labels: '{alertname="MillraceLeaderUnstable",severity="warning",job="millrace"}', value: 1}]

  - name: corrupt data
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_wal_bad_copies_total{job="millrace",instance="a",class="express",zone="1"}', values: 0x4 1x90}
      - {series: 'millrace_cache_forgotten_total{job="millrace",instance="b"}', values: 0x4 1x90}
      - {series: 'millrace_cache_forgotten_total{job="millrace",instance="c"}', values: 0x95}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MillraceCorruptData",severity="warning",job="millrace",instance="a"}', value: 1}
          - {labels: '{alertname="MillraceCorruptData",severity="warning",job="millrace",instance="b"}', value: 1}
      - {expr: *firing, eval_time: 70m}

  - name: wrong stream index
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_stream_index_mismatches_total{job="millrace",instance="a"}', values: 0x4 1x90}
      - {series: 'millrace_stream_index_mismatches_total{job="millrace",instance="b"}', values: 0x95}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MillraceStreamIndexWrong",severity="warning",job="millrace",instance="a"}', value: 1}
      - {expr: *firing, eval_time: 70m}

  - name: lost chunks alert from the first scrape
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_wal_chunks_lost_total{job="millrace",instance="a",class="standard"}', values: 3x10}
      - {series: 'millrace_wal_chunks_lost_total{job="millrace",instance="b",class="standard"}', values: 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceChunksLost",severity="critical",job="millrace",instance="a"}', value: 1}]

  - name: skipped records alert once for a cluster
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_queue_skipped_records_total{job="millrace",instance="a"}', values: 0x4 3x90}
      - {series: 'millrace_queue_skipped_records_total{job="millrace",instance="b"}', values: 0x4 3x90}
      - {series: 'millrace_queue_skipped_records_total{job="millrace-earlier",instance="c"}', values: 7x95}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="MillraceQueueSkippedRecords",severity="warning",job="millrace"}', value: 1}]
      - {expr: *firing, eval_time: 70m}

  - name: waiting work and parked streams alert once for a cluster
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_queue_oldest_wait_seconds{job="millrace",instance="a"}', values: 0+60x20 0x10}
      - {series: 'millrace_queue_oldest_wait_seconds{job="millrace",instance="b"}', values: 0+60x20 0x10}
      - {series: 'millrace_queue_streams{job="millrace",instance="a",state="parked"}', values: 0x6 1x13 0x10}
      - {series: 'millrace_queue_streams{job="millrace",instance="a",state="ready"}', values: 9x31}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="MillraceQueueWaiting",severity="warning",job="millrace"}', value: 1}
          - {labels: '{alertname="MillraceQueueParkedStreams",severity="warning",job="millrace"}', value: 1}
      - {expr: *firing, eval_time: 23m}

  - name: work waits if claims keep failing for a key, but not after one failure
    interval: 1m
    input_series:
      - *up
      - series: 'millrace_requests_total{job="millrace",instance="a",operation="queue",code="bad_header"}'
        values: 0 1x19 2x4 3x4 4x4 5x4 6x4
    promql_expr_test:
      - {expr: *firing, eval_time: 7m}
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 37m
        exp_samples:
          - {labels: '{alertname="MillraceQueueWaiting",severity="warning",job="millrace"}', value: 1}

  - name: saturation
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_busy_ratio{job="millrace",instance="a"}', values: 0.95x30}
      - {series: 'millrace_busy_ratio{job="millrace",instance="b"}', values: 0.85x30}
      - {series: 'millrace_connections{job="millrace",instance="a"}', values: 850x30}
      - {series: 'millrace_connections{job="millrace",instance="b"}', values: 950x30}
      - {series: 'millrace_connections_limit{job="millrace",instance="a"}', values: 1000x30}
      - {series: 'millrace_connections_limit{job="millrace",instance="b"}', values: 1000x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="MillraceCpuSaturated",severity="warning",job="millrace",instance="a"}', value: 1}
          - {labels: '{alertname="MillraceConnectionsNearLimit",severity="warning",job="millrace",instance="b"}', value: 1}
