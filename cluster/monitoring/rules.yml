# Alarms for Prometheus: `rule_files: [rules.yml]`. `tests/test_monitoring.py` tries them.
#
# The first group has etcd's alerts under their names. Where they mean something else here, so do their expressions:
# the quota counts what is in use, and not the file, which keeps its size after a deletion.
# Targets with the same labels `cluster`, `namespace` and `job` are one cluster.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        expr: >-
          max by (cluster, namespace, job) (raftkv_voters + raftkv_learners or raftkv_voters) - sum by (cluster, namespace, job) (up) > 0
          or sum by (cluster, namespace, job) (up{job=~".*(etcd|raftkv).*"} == bool 0) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} members are down"
          mend: "raftkv doctor"
      - alert: etcdInsufficientMembers
        expr: >-
          (
            sum by (cluster, namespace, job) (up{job=~".*(etcd|raftkv).*"} unless etcd_server_is_learner == 1)
            or 0 * count by (cluster, namespace, job) (up{job=~".*(etcd|raftkv).*"})
          )
          <= (max by (cluster, namespace, job) (raftkv_voters) or count by (cluster, namespace, job) (up)) / 2
          unless max by (cluster, namespace, job) (raftkv_tie_breaker_readable * etcd_server_has_leader) == 1
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} voters are up, too few for a quorum: writes fail"
          mend: "start the others; raftkv why tells what happened"
      - alert: etcdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          mend: "raftkv doctor"
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase((max by (cluster, namespace, job) (etcd_server_leader_changes_seen_total))[15m:1m]) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} leader changes within 15 minutes"
          mend: "raftkv why"
      # Only what reads and writes data. Elsewhere, refusals and long calls are normal: a lock that is taken, a login that hashes a password,
      # a new member that is not ready yet.
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: >-
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{grpc_service=~"etcdserverpb.(KV|Lease|Watch)|raftkv.store.Store", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations: &failed_words
          summary: "{{ $value | humanize }} % of {{ $labels.grpc_method }} fail at {{ $labels.instance }}"
          mend: "raftkv endpoint health --cluster"
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: >-
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{grpc_service=~"etcdserverpb.(KV|Lease|Watch)|raftkv.store.Store", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total[5m])) > 5
        for: 5m
        labels: { severity: critical }
        annotations: *failed_words
      - alert: etcdGRPCRequestsSlow
        expr: >-
          histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{grpc_service=~"etcdserverpb.(KV|Lease)", grpc_method!="Compact", grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "one {{ $labels.grpc_method }} in a hundred takes {{ $labels.instance }} {{ $value | humanizeDuration }}"
          mend: "raftkv doctor; raftkv check perf"
      - alert: etcdMemberCommunicationSlow
        expr: raftkv_peer_round_trip_seconds > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} are {{ $value | humanizeDuration }} apart (round trip)"
          mend: "raftkv doctor"
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total[15m]) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} writes a second fail at {{ $labels.instance }}"
          mend: "raftkv doctor"
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations: &fsync_words
          summary: "one log write in a hundred takes {{ $labels.instance }} {{ $value | humanizeDuration }}"
          mend: "a faster disk, or one of its own"
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: critical }
        annotations: *fsync_words
      # A commit gathers the writes of a second, and holds up none of them: etcd's 250 ms would ring under any load.
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one database commit in a hundred takes {{ $labels.instance }} {{ $value | humanizeDuration }}"
          mend: "a faster disk, or one of its own"
      # The quota metric is lower than the flag if the memory or the disks allow less. A cache keeps a store at up to 80 %.
      - alert: etcdDatabaseQuotaLowSpace
        expr: >-
          100 * last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m]) / last_over_time(etcd_server_quota_backend_bytes[5m]) > 85
        for: 2m
        labels: { severity: warning }
        annotations: &space_words
          summary: "the database of {{ $labels.instance }} has {{ $value | humanize }} % of what quota, memory and disk allow; beyond that, puts fail"
          mend: "raftkv doctor names the limit; raftkv compaction REVISION and --limit-history free the space of the history"
      - alert: etcdDatabaseQuotaLowSpace
        expr: >-
          100 * last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m]) / last_over_time(etcd_server_quota_backend_bytes[5m]) > 95
        for: 1m
        labels: { severity: critical }
        annotations: *space_words
      - alert: etcdExcessiveDatabaseGrowth
        expr: predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the database of {{ $labels.instance }} will be beyond its quota within four hours"
          mend: "raftkv compaction REVISION; --auto-compaction-retention does that by itself"
      # Free pages are used again, and cost nothing but the room on the disk.
      - alert: etcdDatabaseHighFragmentationRatio
        expr: >-
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m]) / last_over_time(etcd_mvcc_db_total_size_in_bytes[5m]) < 0.5
          and etcd_mvcc_db_total_size_in_bytes - etcd_mvcc_db_total_size_in_use_in_bytes > 4 * 1024 ^ 3
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the database file of {{ $labels.instance }} are in use"
          mend: "raftkv defrag --cluster"

  - name: raftkv
    rules:
      # A pod that is deleted or cannot be scheduled has no series `up` at all.
      - alert: raftkvNoTargets
        expr: >-
          group by (cluster, namespace, job) (last_over_time(up{job=~".*(etcd|raftkv).*"}[6h])) unless group by (cluster, namespace, job) (up)
          or on () absent(up{job=~".*(etcd|raftkv).*"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus finds no member of the cluster"
          mend: "start the members, or correct the scrape configuration"
      # Other files can fill a disk while the database is small.
      - alert: raftkvDiskAlmostFull
        expr: >-
          raftkv_disk_room_bytes < 256 * 1024 ^ 2
          or raftkv_disk_room_bytes and predict_linear(raftkv_disk_room_bytes[1h], 3600) < 0 and raftkv_disk_room_bytes offset 30m
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} has room for only {{ $value | humanize1024 }}B more"
          mend: "enlarge the disk, or delete other files; raftkv defrag returns free pages"
      - alert: raftkvOneMoreLossEndsTheQuorum
        expr: >-
          max by (cluster, namespace, job) (raftkv_failures_tolerated) < 1
          and max by (cluster, namespace, job) (raftkv_voters) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "the cluster cannot tolerate another failure"
          mend: "raftkv doctor"
      - alert: raftkvNoSpareLeft
        expr: >-
          max by (cluster, namespace, job) (raftkv_spares) == 0
          and max by (cluster, namespace, job) (raftkv_learners) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "no spare is left: a voter that is lost is not replaced"
          mend: "start the lost members again, or raftkv serve --name NAME --join URL"
      - alert: raftkvTieBreakerUnreachable
        expr: raftkv_tie_breaker_readable == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read the tie-breaker record: if half of the members fail, it cannot take over"
          mend: "raftkv tie-breaker show"
      - alert: raftkvFailoverTooSlow
        expr: raftkv_last_failover_seconds > 2 and time() - raftkv_last_failover_timestamp_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was without a leader for {{ $value | humanizeDuration }}"
          mend: "raftkv why --last 1"
      - alert: raftkvBackupBehind
        expr: time() - max by (cluster, namespace, job, archive) (raftkv_backup_stored_timestamp_seconds) > 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the continuous backup in {{ $labels.archive }} is behind: recent writes would be lost with this site"
          mend: "raftkv doctor"
      - alert: raftkvBackupUnproven
        expr: >-
          max by (cluster, namespace, job, archive) (raftkv_backup_problems) > 0
          or max by (cluster, namespace, job, archive) (raftkv_backup_stored_timestamp_seconds)
          - max by (cluster, namespace, job, archive) (raftkv_backup_restored_timestamp_seconds) > 3600
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "the continuous backup in {{ $labels.archive }} has a problem, or no restore of it was proven for an hour"
          mend: "raftkv doctor"
      - alert: raftkvLastBackupTooOld
        expr: >-
          time() - max by (cluster, namespace, job) (raftkv_last_backup_timestamp_seconds) > 7 * 86400
          and time() - min by (cluster, namespace, job) (raftkv_record_since_timestamp_seconds) > 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "no snapshot was saved within a week"
          mend: "raftkv snapshot save FILE"
      - alert: raftkvLastDrillTooOld
        expr: >-
          time() - max by (cluster, namespace, job) (raftkv_last_drill_passed_timestamp_seconds) > 30 * 86400
          and time() - min by (cluster, namespace, job) (raftkv_record_since_timestamp_seconds) > 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "no failover was tried for {{ $value | humanizeDuration }}"
          mend: "raftkv drill --fault transfer"
      - alert: raftkvLastDrillFailed
        expr: >-
          max by (cluster, namespace, job) (raftkv_last_drill_timestamp_seconds)
          > max by (cluster, namespace, job) (raftkv_last_drill_passed_timestamp_seconds)
        labels: { severity: warning }
        annotations:
          summary: "the last drill failed, so the next failover might fail, too"
          mend: "raftkv drill --fault transfer"
      - alert: raftkvCertificateEndsSoon
        expr: raftkv_certificate_end_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.flag }} {{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          mend: "replace the file; if systemd's LoadCredential= passes it, also restart the member"
      - alert: raftkvVersionsMixed
        expr: count without (version) (count by (cluster, namespace, job, version) (raftkv_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "the members have run {{ $value }} versions for a day"
          mend: "finish the upgrade: raftkv doctor --may-stop NAME --wait 10m"
      - alert: raftkvClocksApart
        expr: >-
          max by (cluster, namespace, job) (raftkv_clock_timestamp_seconds - timestamp(raftkv_clock_timestamp_seconds))
          - min by (cluster, namespace, job) (raftkv_clock_timestamp_seconds - timestamp(raftkv_clock_timestamp_seconds)) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the members' clocks are {{ $value | humanizeDuration }} apart"
          mend: "timedatectl set-ntp true"
  # Every member reports the same queues and schedules. `min` keeps one member that lags from raising an alert.
  # The labels `queue` and `schedule` need --metrics-names.
  - name: application
    rules:
      - alert: raftkvJobsFailed
        expr: min by (cluster, namespace, job, queue) (raftkv_queue_jobs{state="failed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} jobs of {{ or $labels.queue "some queues" }} have failed, and have no attempts left'
          mend: "raftkv queue count; raftkv queue list QUEUE --state failed; then retry or delete them"
      - alert: raftkvQueueUnattended
        expr: min by (cluster, namespace, job, queue) (raftkv_queue_unattended_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'no worker runs a job of {{ or $labels.queue "a queue" }}, and one has waited for {{ $value | humanizeDuration }}'
          mend: "raftkv queue count; start a worker"
      - alert: raftkvScheduleOverdue
        expr: min by (cluster, namespace, job, schedule) (raftkv_schedule_overdue_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.schedule "a schedule" }} should have succeeded {{ $value | humanizeDuration }} ago'
          mend: "raftkv queue schedules; if it is no longer needed, raftkv del NAME"
