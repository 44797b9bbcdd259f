# A file of its own, because a week is evaluated in longer steps.
rule_files: [../millrace.rules.yaml]
evaluation_interval: 10m
tests:
  - interval: 10m
    input_series:
      - {series: 'up{job="millrace"}', values: 1x1100}
      # A restart after three days does not begin the week anew.
      - {series: 'millrace_cluster_version{job="millrace"}', values: 2x432 stale 2x660}
      - {series: 'millrace_cluster_version_supported{job="millrace"}', values: 3x432 stale 3x660}
      - {series: 'millrace_cluster_version{job="millrace-finalized"}', values: 2x432 3x660}
      - {series: 'millrace_cluster_version_supported{job="millrace-finalized"}', values: 3x1100}
    promql_expr_test:
      - expr: &firing sum by (alertname, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 6d23h
      - expr: *firing
        eval_time: 7d1h
        exp_samples: [{labels: '{alertname="MillraceUpgradeNotFinalized",severity="warning",job="millrace"}', value: 1}]
