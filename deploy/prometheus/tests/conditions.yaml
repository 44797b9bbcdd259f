# Each condition fires its own alert and no other, and only while it lasts: the nth is active in minute n.
# Those of accounts are in locations.yaml.
rule_files: [../millrace.rules.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="millrace"}', values: 1x40}
      - {series: 'millrace_condition{job="millrace",name="no_lease"}', values: 0 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="removed"}', values: 0x1 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="left_behind"}', values: 0x2 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="stuck"}', values: 0x3 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="store_refuses"}', values: 0x4 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="channel_unserved"}', values: 0x5 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="disk_full"}', values: 0x6 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="disk_reserve_reached"}', values: 0x7 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="certificate_ends_soon"}', values: 0x8 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="zone_refuses"}', values: 0x9 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="zone_foreign"}', values: 0x10 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="zone_lacks"}', values: 0x11 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="member_silent"}', values: 0x12 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="unflushed"}', values: 0x13 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="disk_low"}', values: 0x14 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="clock_off"}', values: 0x15 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="limits_invalid"}', values: 0x16 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="limits_differ"}', values: 0x17 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="security_differs"}', values: 0x18 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="certificate_ends"}', values: 0x19 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="backup_failing"}', values: 0x20 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="task_unassigned"}', values: 0x21 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="cache_unused"}', values: 0x22 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="cache_store_unusable"}', values: 0x23 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="member_behind"}', values: 0x24 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="unreachable"}', values: 0x25 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="replica_stalled"}', values: 0x26 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="flush_failing"}', values: 0x27 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="channels_withheld"}', values: 0x28 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="store_lost"}', values: 0x29 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="task_failing"}', values: 0x30 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="watch_overflow"}', values: 0x31 1 0x30}
      - {series: 'millrace_condition{job="millrace",name="expiry_held"}', values: 0x32 1 0x30}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 0m, exp_samples: []}
      - expr: &firing sum by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceNoLease",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MillraceNodeRemoved",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MillraceNodeLeftBehind",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 4m
        exp_samples: [{labels: '{alertname="MillraceNodeStuck",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MillraceStoreRefuses",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="MillraceChannelUnserved",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="MillraceDiskFull",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="MillraceDiskReserveReached",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 9m
        exp_samples: [{labels: '{alertname="MillraceCertificateExpiresIn7Days",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MillraceZoneRefuses",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="MillraceZoneForeign",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MillraceZoneRepairStalled",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 13m
        exp_samples: [{labels: '{alertname="MillraceMemberSilent",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="MillraceFlushBacklog",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MillraceDiskLow",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="MillraceClockOff",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 17m
        exp_samples: [{labels: '{alertname="MillraceLimitsInvalid",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 18m
        exp_samples: [{labels: '{alertname="MillraceLimitsDiffer",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 19m
        exp_samples: [{labels: '{alertname="MillraceSecurityDiffers",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MillraceCertificateExpiresIn30Days",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="MillraceBackupFailing",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="MillraceTaskUnassigned",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 23m
        exp_samples: [{labels: '{alertname="MillraceCacheUnused",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 24m
        exp_samples: [{labels: '{alertname="MillraceCacheStoreUnusable",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="MillraceMemberBehind",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 26m
        exp_samples: [{labels: '{alertname="MillraceNodeUnreachable",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 27m
        exp_samples: [{labels: '{alertname="MillraceReplicaStalled",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 28m
        exp_samples: [{labels: '{alertname="MillraceFlushFailing",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 29m
        exp_samples: [{labels: '{alertname="MillraceChannelsWithheld",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MillraceStoreLost",severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="MillraceTaskFailing",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 32m
        exp_samples: [{labels: '{alertname="MillraceWatchOverflow",severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 33m
        exp_samples: [{labels: '{alertname="MillraceExpiryHeld",severity="warning"}', value: 1}]
      - {expr: ALERTS, eval_time: 34m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'up{job="millrace"}', values: 1 1}
      - {series: 'millrace_condition{job="millrace",name="settings_differ"}', values: 0 1}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceSettingsDiffer",severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="millrace"}', values: 1 1}
      - {series: 'millrace_condition{job="millrace",name="forward_blocked"}', values: 0 1}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceForwardBlocked",severity="warning"}', value: 1}]

  # The node is down at most scrapes.
  - interval: 1m
    input_series:
      - {series: 'up{job="millrace"}', values: 1 1 0 0 1x8}
      - {series: 'millrace_condition{job="millrace",name="crash_loop"}', values: 0 1 stale _ 0x8}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="MillraceCrashLoop",severity="critical"}', value: 1}]
      - {expr: ALERTS, eval_time: 8m, exp_samples: []}

  - interval: 1m
    input_series:
      - {series: 'up{job="millrace"}', values: 1 1}
      - {series: 'millrace_condition{job="millrace",name="erasure_overdue"}', values: 0 1}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MillraceErasureOverdue",severity="warning"}', value: 1}]
