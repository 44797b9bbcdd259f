# Prometheus alerts for Millrace. "critical" should page someone, and "warning" can wait for working hours.
#
# Scrape each deployment as a job of its own, with "millrace" in its name. Every selector starts with the same job
# matcher, which the Helm chart replaces. A runbook is a section of the manual.
groups:
  - name: millrace
    rules:
      - alert: MillraceNotScraped
        expr: absent(up{job=~".*millrace.*"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no Millrace target
          description: No other alert can fire. Scrape the nodes in a job whose name contains "millrace".
          runbook: docs/operate/monitoring.md#alerts

      - alert: MillraceDown
        # Caches, which have no Raft term, do not count: they serve no clients.
        expr: |
          max by (namespace, job) (
            up{job=~".*millrace.*"} unless on (namespace, job, instance) (
              millrace_build_info{job=~".*millrace.*"}
                unless on (namespace, job, instance) millrace_raft_term{job=~".*millrace.*"}
            )
          ) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.job }} can be scraped
          description: Start the nodes, or read in their logs what the start is waiting for.
          runbook: docs/operate/troubleshooting.md#a-node-does-not-start

      - alert: MillraceNodeDown
        expr: up{job=~".*millrace.*"} == 0 and on (namespace, job) up{job=~".*millrace.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: Restart or replace the node, and stop no other meanwhile.
          runbook: docs/operate/failures.md#node-failure

      - alert: MillraceServerErrors
        expr: |
          sum by (namespace, job) (
            rate(millrace_responses_total{job=~".*millrace.*",status=~"5..",code!~"server_draining|not_implemented"}[5m])
          ) / sum by (namespace, job) (rate(millrace_responses_total{job=~".*millrace.*"}[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail with a server error'
          description: Find the error code in millrace_responses_total, and check "millrace cluster status".
          runbook: docs/operate/troubleshooting.md#a-running-node-misbehaves

      - alert: MillraceStandardAppendsSlow
        expr: |
          histogram_quantile(0.99,
            sum by (namespace, job, le) (rate(millrace_append_seconds_bucket{job=~".*millrace.*",class="standard"}[5m]))
          ) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of Standard appends to {{ $labels.job }} is above 1 s
          description: Check the latency of the store and the CPU. "millrace top" shows who causes the load.
          runbook: docs/operate/monitoring.md#alerts

      - alert: MillraceExpressAppendsSlow
        expr: |
          histogram_quantile(0.99,
            sum by (namespace, job, le) (rate(millrace_append_seconds_bucket{job=~".*millrace.*",class="express"}[5m]))
          ) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of Express appends to {{ $labels.job }} is above 100 ms
          description: Check the latency of the replica stores and the CPU. "millrace top" shows who causes the load.
          runbook: docs/operate/monitoring.md#alerts

      - alert: MillraceTwoZonesUnusable
        expr: sum without (name) (millrace_condition{job=~".*millrace.*",name=~"zone_refuses|zone_foreign"}) >= 2
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} can write to at most one replica store'
          description: Express appends fail. Bring a replica store back.
          runbook: docs/operate/stores.md#replica-store-states

      - alert: MillraceBackupTooOld
        expr: |
          time() - max by (namespace, job) (millrace_backup_newest_timestamp_seconds{job=~".*millrace.*"})
            > 2 * max by (namespace, job) (millrace_backup_interval_seconds{job=~".*millrace.*"} > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The newest backup of {{ $labels.job }} is older than two intervals
          description: Check the log of the leader. If a backup takes longer than backup-every, raise that setting.
          runbook: docs/operate/backup.md#schedule

      - alert: MillraceUpgradeNotFinalized
        expr: |
          max by (namespace, job) (last_over_time(millrace_cluster_version{job=~".*millrace.*"}[30m]))
            < max by (namespace, job) (last_over_time(millrace_cluster_version_supported{job=~".*millrace.*"}[30m]))
        for: 7d
        labels: {severity: warning}
        annotations:
          summary: An upgrade of {{ $labels.job }} has not been finalized for 7 days
          description: Run "millrace cluster upgrade" for the next step.
          runbook: docs/operate/upgrade.md#upgrade-a-cluster

      - alert: MillraceLeaderUnstable
        expr: max by (namespace, job) (changes(millrace_raft_term{job=~".*millrace.*"}[15m])) > 6
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} keeps electing leaders'
          description: Check the network between the voters, their disks and their CPU, or raise election-timeout.
          runbook: docs/operate/failures.md#node-failure

      - alert: MillraceCorruptData
        expr: |
          sum without (class, zone) (increase(millrace_wal_bad_copies_total{job=~".*millrace.*"}[1h])) > 0
            or increase(millrace_cache_forgotten_total{job=~".*millrace.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A store returned corrupt data to {{ $labels.instance }}
          description: Run "millrace storage verify".
          runbook: docs/operate/failures.md#verify-stored-data

      - alert: MillraceChunksLost
        # Not an increase, because a standalone node counts the loss before its first scrape.
        expr: sum without (class) (millrace_wal_chunks_lost_total{job=~".*millrace.*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: A takeover on {{ $labels.instance }} dropped acknowledged records, because the store had lost a chunk
          description: The node's log names the chunk. The alert ends when the node restarts.
          runbook: docs/operate/failures.md#damaged-or-missing-chunks

      - alert: MillraceStreamIndexWrong
        expr: increase(millrace_stream_index_mismatches_total{job=~".*millrace.*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} found the stream index wrong and rebuilds it'
          description: Retention may have been late, or storage usage wrong. This is a bug; report the error in the node's log.
          runbook: docs/operate/scaling.md#background-tasks

      - alert: MillraceQueueSkippedRecords
        expr: max by (namespace, job) (increase(millrace_queue_skipped_records_total{job=~".*millrace.*"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Records in {{ $labels.job }} were removed before a queue's worker had handled them
          description: The log names the queue. Fix its workers or parked streams, or keep its records for longer.
          runbook: docs/guides/queues.md#when-records-are-removed

      - alert: MillraceQueueWaiting
        # A claim without an encryption key restarts the wait. Its worker exits, and may be restarted only every few minutes.
        expr: >-
          max by (namespace, job) (millrace_queue_oldest_wait_seconds{job=~".*millrace.*"}) > 300
          or sum by (namespace, job) (
            increase(millrace_requests_total{job=~".*millrace.*",operation="queue",code="bad_header"}[8m]) > 0
            and increase(millrace_requests_total{job=~".*millrace.*",operation="queue",code="bad_header"}[8m] offset 8m) > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Work in a queue of {{ $labels.job }} has waited for a worker for over five minutes
          description: Its workers are down, too few, or lack a stream's encryption key. "millrace show BASIN/QUEUE" prints each queue's oldest wait.
          runbook: docs/operate/troubleshooting.md#a-conversation-is-stuck

      - alert: MillraceQueueParkedStreams
        expr: max by (namespace, job) (millrace_queue_streams{job=~".*millrace.*",state="parked"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A queue of {{ $labels.job }} has streams that failed too often and get no more jobs
          description: Fix the cause and retry them, or skip the bad records.
          runbook: docs/guides/queues.md#when-a-stream-keeps-failing

      - alert: MillraceCpuSaturated
        expr: millrace_busy_ratio{job=~".*millrace.*"} > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} uses over 90% of its CPUs'
          description: Add CPUs, workers or frontends. "millrace top" shows who causes the load.
          runbook: docs/operate/scaling.md#sizing-and-scaling

      - alert: MillraceConnectionsNearLimit
        expr: millrace_connections{job=~".*millrace.*"} / millrace_connections_limit{job=~".*millrace.*"} > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has over 90% of its client connections'
          description: Raise connections-max and the open files limit, or add frontends.
          runbook: docs/operate/deploy.md#connections

  # A node reports a condition only after it has lasted for a while, so these alerts need no delay of their own.
  - name: millrace-conditions
    rules:
      - alert: MillraceNoLease
        expr: millrace_condition{job=~".*millrace.*",name="no_lease"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} holds no lease from a leader with a quorum'
          description: Start the other voters or fix the network. With the metadata in the store, fix the store.
          runbook: docs/operate/failures.md#node-failure

      - alert: MillraceNodeRemoved
        expr: millrace_condition{job=~".*millrace.*",name="removed"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is no longer a member of its cluster'
          description: Stop the node. Do not reuse its ID or directory.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceNodeLeftBehind
        expr: millrace_condition{job=~".*millrace.*",name="left_behind"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is too old for the cluster version'
          description: Upgrade this node.
          runbook: docs/operate/upgrade.md#upgrade-a-cluster

      - alert: MillraceNodeStuck
        expr: millrace_condition{job=~".*millrace.*",name="stuck"} > 0
        labels: {severity: critical}
        annotations:
          summary: Threads of {{ $labels.instance }} are stalled
          description: Check for a hung disk, then restart the node.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceStoreRefuses
        expr: millrace_condition{job=~".*millrace.*",name="store_refuses"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot write to the store'
          description: Appends wait. Check whether the store is full, denies access or is unreachable.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceStoreLost
        expr: millrace_condition{job=~".*millrace.*",name="store_lost"} > 0
        labels: {severity: critical}
        annotations:
          summary: 'The store of {{ $labels.instance }} was emptied or replaced'
          description: Do not restart the node. Stop what deletes objects, and restore them or a backup.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceChannelUnserved
        expr: millrace_condition{job=~".*millrace.*",name="channel_unserved"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sees a channel that no node serves'
          description: Some streams accept no appends, usually because of a store. Check the logs.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceDiskFull
        expr: millrace_condition{job=~".*millrace.*",name="disk_full"} > 0
        labels: {severity: critical}
        annotations:
          summary: A disk of {{ $labels.instance }} is less than 3% free
          description: Free space. The node exits if it cannot write metadata.
          runbook: docs/operate/failures.md#full-disk

      - alert: MillraceDiskReserveReached
        expr: millrace_condition{job=~".*millrace.*",name="disk_reserve_reached"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses appends for lack of disk space'
          description: Delete or trim streams, or free space.
          runbook: docs/operate/failures.md#full-disk

      - alert: MillraceCertificateExpiresIn7Days
        expr: millrace_condition{job=~".*millrace.*",name="certificate_ends_soon"} > 0
        labels: {severity: critical}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires within 7 days
          description: Replace the file that /readyz names. No restart is needed.
          runbook: docs/operate/runbooks.md#renew-a-certificate

      - alert: MillraceZoneRefuses
        expr: millrace_condition{job=~".*millrace.*",name="zone_refuses"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot write to a replica store'
          description: Check whether it is full, denies access or is unreachable.
          runbook: docs/operate/stores.md#replica-store-states

      - alert: MillraceZoneForeign
        expr: millrace_condition{job=~".*millrace.*",name="zone_foreign"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} finds a replica store blank or foreign'
          description: Check its URL and mount, or replace it.
          runbook: docs/operate/stores.md#replica-store-states

      - alert: MillraceZoneRepairStalled
        expr: millrace_condition{job=~".*millrace.*",name="zone_lacks"} > 0
        labels: {severity: warning}
        annotations:
          summary: Repair of a replica store makes no progress on {{ $labels.instance }}
          description: Check the log, and stop no other node.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceMemberSilent
        expr: millrace_condition{job=~".*millrace.*",name="member_silent"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not hear from a member'
          description: Find it with "millrace cluster status", then restart or remove it.
          runbook: docs/operate/failures.md#node-failure

      - alert: MillraceFlushBacklog
        expr: millrace_condition{job=~".*millrace.*",name="unflushed"} > 0
        labels: {severity: warning}
        annotations:
          summary: Flushes fall behind on {{ $labels.instance }}
          description: Appends will be refused. Look for a slow store, an unreadable chunk or a missing leader.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceDiskLow
        expr: millrace_condition{job=~".*millrace.*",name="disk_low"} > 0
        labels: {severity: warning}
        annotations:
          summary: A disk of {{ $labels.instance }} is less than 10% free
          description: Free space or enlarge the volume.
          runbook: docs/operate/failures.md#full-disk

      - alert: MillraceClockOff
        expr: millrace_condition{job=~".*millrace.*",name="clock_off"} > 0
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the other clocks
          description: Correct the clock.
          runbook: docs/operate/failures.md#wrong-clocks

      - alert: MillraceLimitsInvalid
        expr: millrace_condition{job=~".*millrace.*",name="limits_invalid"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot reload its limits file'
          description: Correct the file, or the next start will fail.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceLimitsDiffer
        expr: millrace_condition{job=~".*millrace.*",name="limits_differ"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees nodes with different limits'
          description: Give every node the same limits file.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceSecurityDiffers
        expr: millrace_condition{job=~".*millrace.*",name="security_differs"} > 0
        labels: {severity: warning}
        annotations:
          summary: The security settings of {{ $labels.instance }} differ from those of its cluster
          description: Correct auth, auth-metrics or audit on the node, or change them for the cluster.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceErasureOverdue
        expr: millrace_condition{job=~".*millrace.*",name="erasure_overdue"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees deleted records that are still stored after erase-within'
          description: Remove the obstacle that /readyz names, then run millrace storage erase.
          runbook: docs/guides/erasure.md#when-erasure-is-late

      - alert: MillraceSettingsDiffer
        expr: millrace_condition{job=~".*millrace.*",name="settings_differ"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees nodes that differ in a setting that must be the same'
          description: Give every node the same value of the setting that /readyz names.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceCertificateExpiresIn30Days
        expr: millrace_condition{job=~".*millrace.*",name="certificate_ends"} > 0
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires within 30 days
          description: Replace the file that /readyz names. No restart is needed.
          runbook: docs/operate/runbooks.md#renew-a-certificate

      - alert: MillraceBackupFailing
        expr: millrace_condition{job=~".*millrace.*",name="backup_failing"} > 0
        labels: {severity: warning}
        annotations:
          summary: The last scheduled backup or prune failed on {{ $labels.instance }}
          description: Read the reason in /readyz, and check the backup target and its credentials.
          runbook: docs/operate/backup.md#schedule

      - alert: MillraceTaskUnassigned
        expr: millrace_condition{job=~".*millrace.*",name="task_unassigned"} > 0
        labels: {severity: warning}
        annotations:
          summary: No node of {{ $labels.job }} runs one of the background tasks
          description: Its work piles up. Read its name in /readyz of the leader, and add it to the tasks setting of a node.
          runbook: docs/operate/scaling.md#background-tasks

      - alert: MillraceTaskFailing
        expr: millrace_condition{job=~".*millrace.*",name="task_failing"} > 0
        labels: {severity: warning}
        annotations:
          summary: A background task keeps failing on {{ $labels.instance }}
          description: Data may not be deleted, compacted or repaired. Read the task's name and error in /readyz.
          runbook: docs/operate/scaling.md#background-tasks

      - alert: MillraceExpiryHeld
        expr: millrace_condition{job=~".*millrace.*",name="expiry_held"} > 0
        labels: {severity: warning}
        annotations:
          summary: Streams with a TTL expire late or not at all
          description: Read which node, store or channel is the cause in /readyz of {{ $labels.instance }}.
          runbook: docs/operate/troubleshooting.md#expiry-is-held

      - alert: MillraceWatchOverflow
        expr: millrace_condition{job=~".*millrace.*",name="watch_overflow"} > 0
        labels: {severity: warning}
        annotations:
          summary: A watch has dropped events
          description: Its consumers list their streams again. Read its name in /readyz of {{ $labels.instance }}.
          runbook: docs/guides/watches.md#limits

      - alert: MillraceCacheUnused
        expr: millrace_condition{job=~".*millrace.*",name="cache_unused"} > 0
        labels: {severity: warning}
        annotations:
          summary: The cache {{ $labels.instance }} is not in use
          description: Read the reason in its /readyz. Check its peers, certificate and store, and the cluster version.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceCacheStoreUnusable
        expr: millrace_condition{job=~".*millrace.*",name="cache_store_unusable"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reports a cache that cannot read the cluster''s store'
          description: Nodes read the store themselves meanwhile. Check the store URLs and credentials of the caches.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceMemberBehind
        expr: millrace_condition{job=~".*millrace.*",name="member_behind"} > 0
        labels: {severity: warning}
        annotations:
          summary: A member of {{ $labels.job }} does not catch up with the metadata
          description: Read the member and the cause in /readyz of the leader, and check its network, disk and CPU.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceNodeUnreachable
        expr: millrace_condition{job=~".*millrace.*",name="unreachable"} > 0
        labels: {severity: warning}
        annotations:
          summary: The voters cannot reach the forward port of {{ $labels.instance }}
          description: Check forward-advertise and the firewall.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

      - alert: MillraceForwardBlocked
        expr: millrace_condition{job=~".*millrace.*",name="forward_blocked"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reports a forward port that a voter does not reach'
          description: Read the nodes in its /readyz. Check forward-advertise and the firewall.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

      - alert: MillraceCrashLoop
        # Over a range, because the node is down at many scrapes.
        expr: max_over_time(millrace_condition{job=~".*millrace.*",name="crash_loop"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} keeps crashing'
          description: Read the cause in its log, or in the kernel's if it ran out of memory. Restart no other node meanwhile.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

      - alert: MillraceReplicaStalled
        expr: millrace_condition{job=~".*millrace.*",name="replica_stalled"} > 0
        labels: {severity: warning}
        annotations:
          summary: The metadata replica of {{ $labels.instance }} does not advance
          description: Check that the leader can reach its cluster-advertise, and check its disk.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

      - alert: MillraceFlushFailing
        expr: millrace_condition{job=~".*millrace.*",name="flush_failing"} > 0
        labels: {severity: warning}
        annotations:
          summary: Flushes of {{ $labels.instance }} keep failing
          description: Look for the error of the store in its log.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

      - alert: MillraceChannelsWithheld
        expr: millrace_condition{job=~".*millrace.*",name="channels_withheld"} > 0
        labels: {severity: warning}
        annotations:
          summary: The leader has taken channels away from {{ $labels.instance }}
          description: It gets them back by itself. Read the cause in its log.
          runbook: docs/operate/failures.md#a-node-that-runs-but-cannot-serve

  # Accounts of several clusters. The delays let another cluster restart.
  - name: millrace-locations
    rules:
      - alert: MillraceHomeUnreachable
        expr: max by (namespace, job) (millrace_condition{job=~".*millrace.*",name="home_unreachable"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} cannot reach the home of its account'
          description: It learns of no revoked token, and stops serving after home-grace. Start the home or fix the network.
          runbook: docs/operate/locations.md#failures

      - alert: MillraceLocationUnreachable
        expr: max by (namespace, job) (millrace_condition{job=~".*millrace.*",name="location_unreachable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A location does not answer its home {{ $labels.job }}, or must join again
          description: Find it with "millrace location list". Start it, fix its network or certificate, or join it again.
          runbook: docs/operate/locations.md#failures

      - alert: MillraceAccountDetached
        expr: max by (namespace, job) (millrace_condition{job=~".*millrace.*",name="account_detached"} or millrace_condition{job=~".*millrace.*",name="account_lost"}) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} no longer follows its account'
          description: It refuses requests, or serves with outdated tokens. "millrace location list" shows the cause.
          runbook: docs/operate/troubleshooting.md#conditions

      - alert: MillraceBasinDisowned
        expr: max by (namespace, job) (millrace_condition{job=~".*millrace.*",name="basin_disowned"}) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} holds a basin whose name belongs to another location'
          description: Find it with "millrace cluster status". Back it up if needed, and delete it through a node's socket.
          runbook: docs/operate/locations.md#conflicting-basins

      - alert: MillraceForwardingFails
        expr: |
          rate(millrace_location_failures_total{job=~".*millrace.*"}[5m])
            / rate(millrace_location_requests_total{job=~".*millrace.*"}[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} fails to forward over 5% of its requests for location {{ $labels.location }}'
          description: Check that location with "millrace location list", then the network and location-ca of this node.
          runbook: docs/operate/troubleshooting.md#a-running-node-misbehaves
