# The alerts for accounts of several clusters.
rule_files: [../millrace.rules.yaml]
tests:
  - name: a lasting condition fires once for its cluster, also when the leader changes
    interval: 1m
    input_series:
      - &up {series: 'up{job="millrace"}', values: 1x40}
      - {series: 'millrace_condition{job="millrace",instance="a",name="home_unreachable"}', values: 1x2 0x30}
      - {series: 'millrace_condition{job="millrace",instance="b",name="home_unreachable"}', values: 0x2 1x2 0x30}
      - {series: 'millrace_condition{job="millrace",instance="a",name="location_unreachable"}', values: 0x5 1x5 0x30}
      - {series: 'millrace_condition{job="millrace",instance="a",name="account_detached"}', values: 0x11 1 0x30}
      - {series: 'millrace_condition{job="millrace",instance="b",name="account_lost"}', values: 0x11 1 0x30}
      - {series: 'millrace_condition{job="millrace",instance="a",name="basin_disowned"}', values: 0x12 1 0x30}
    promql_expr_test:
      - expr: &firing sum by (alertname, severity, location) (ALERTS{alertstate="firing"})
        eval_time: 4m
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MillraceHomeUnreachable",severity="critical"}', value: 1}]
      - {expr: *firing, eval_time: 10m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MillraceLocationUnreachable",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MillraceAccountDetached",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 13m
        exp_samples: [{labels: '{alertname="MillraceBasinDisowned",severity="warning"}', value: 1}]
      - {expr: ALERTS, eval_time: 14m}

  - name: only forwarding that keeps failing fires
    interval: 1m
    input_series:
      - *up
      - {series: 'millrace_location_requests_total{job="millrace",location="failing"}', values: 0+100x30}
      - {series: 'millrace_location_failures_total{job="millrace",location="failing"}', values: 0+6x15 90x15}
      - {series: 'millrace_location_requests_total{job="millrace",location="rare"}', values: 0+100x30}
      - {series: 'millrace_location_failures_total{job="millrace",location="rare"}', values: 0+4x30}
      - {series: 'millrace_location_requests_total{job="millrace",location="restarted"}', values: 0+100x30}
      - {series: 'millrace_location_failures_total{job="millrace",location="restarted"}', values: 0x3 100x27}
      - {series: 'millrace_location_requests_total{job="millrace",location="idle"}', values: 0x30}
      - {series: 'millrace_location_failures_total{job="millrace",location="idle"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 7m}
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="MillraceForwardingFails",severity="warning",location="failing"}', value: 1}]
      - {expr: ALERTS, eval_time: 21m}
