# Alerts for Prometheus: `rule_files: [rules.yml]`. `tests/test_monitoring.py` and `tests/test_alerts.py` try them.
#
# The annotation `summary` says what is wrong, `description` what follows and what to do, and `mend` only the remedy.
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
          description: "Fewer further failures can be tolerated. Run raftkv doctor, and start or replace the members that it names."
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
          description: "Writes and linearizable reads fail until a quorum runs. Start the other members; raftkv why tells what happened."
          mend: "start the others; raftkv why tells what happened"
      - alert: etcdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "This member cannot serve writes or linearizable reads. Run raftkv doctor, and check its links to the other members."
          mend: "raftkv doctor"
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase((max by (cluster, namespace, job) (etcd_server_leader_changes_seen_total))[15m:1m]) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} leader changes within 15 minutes"
          description: "Each election delays requests. raftkv why shows the cause, which is often a slow disk, a busy host or a bad link."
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
          description: >-
            Applications get errors. Calls of raftkv's Python client count, too. The label grpc_code of grpc_server_handled_total shows
            which; then run raftkv endpoint health --cluster.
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
          description: >-
            Applications wait for the store. raftkv doctor names a slow member, disk or link, and raftkv check perf measures the cluster.
          mend: "raftkv doctor; raftkv check perf"
      - alert: etcdMemberCommunicationSlow
        expr: raftkv_peer_round_trip_seconds > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.peer }} are {{ $value | humanizeDuration }} apart (round trip)"
          description: >-
            Requests that need this link take at least this long. Check the network; raftkv doctor tells whether the timeouts still fit.
          mend: "raftkv doctor"
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total[15m]) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} writes a second fail at {{ $labels.instance }}"
          description: "This member refuses writes, or cannot commit them in time. Run raftkv doctor."
          mend: "raftkv doctor"
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations: &fsync_words
          summary: "one log write in a hundred takes {{ $labels.instance }} {{ $value | humanizeDuration }}"
          description: "Each write waits for the disks of a quorum. Give the member a faster disk, or one of its own."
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
          description: "Slow commits delay ranges and large transactions. Give the member a faster disk, or one of its own."
          mend: "a faster disk, or one of its own"
      # The quota metric is lower than the flag if the memory or the disks allow less. A cache keeps a store at up to 80 %.
      # History keeps it at up to 90 %, but gives way to writes, so the warning leaves it out.
      - alert: etcdDatabaseQuotaLowSpace
        expr: >-
          100 * (
            last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m]) - last_over_time(raftkv_removable_history_bytes[5m])
            or last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m])
          ) / last_over_time(etcd_server_quota_backend_bytes[5m]) > 85
        for: 2m
        labels: { severity: warning }
        annotations: &space_words
          summary: "the database of {{ $labels.instance }} has {{ $value | humanize }} % of what quota, memory and disk allow; beyond that, puts fail"
          description: >-
            At 100 %, the alarm NOSPACE stops new data. raftkv doctor names the limit, and what frees space.
          mend: "raftkv doctor names the limit, and what frees space"
      - alert: etcdDatabaseQuotaLowSpace
        expr: >-
          100 * last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5m]) / last_over_time(etcd_server_quota_backend_bytes[5m]) > 97
        for: 1m
        labels: { severity: critical }
        annotations: *space_words
      - alert: etcdExcessiveDatabaseGrowth
        expr: predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes[4h], 4 * 3600) > etcd_server_quota_backend_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the database of {{ $labels.instance }} will be beyond its quota within four hours"
          description: >-
            At the quota, puts fail. Look for a client that writes too much, and remove old history with raftkv compaction REVISION or
            --auto-compaction-retention.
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
          description: "Free pages are reused, and cost only disk space. raftkv defrag --cluster returns them to the file system."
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
          description: "No other alert can fire for this cluster. Start its members, or correct the scrape configuration."
          mend: "start the members, or correct the scrape configuration"
      - alert: raftkvMemberNotServing
        expr: raftkv_serving == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests"
          description: >-
            Clients that know only this member get errors. It might be cut off, have a slow disk, or have wrong data. Its log and raftkv
            doctor give the reason.
          mend: "raftkv doctor"
      # A member that does not serve might not have learned that the alarm has ended.
      - alert: raftkvAlarmNoSpace
        expr: max by (cluster, namespace, job) (raftkv_alarms{alarm="NOSPACE"} and ignoring (alarm) raftkv_serving == 1) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the alarm NOSPACE is active: new data is refused"
          description: >-
            Puts fail, but reads, deletions and compactions work. raftkv doctor names the limit. Raise it, or delete keys and run raftkv
            compaction REVISION. An alarm that a client has raised needs raftkv alarm disarm.
          mend: "raftkv doctor names the limit; delete keys, and run raftkv compaction REVISION"
      # A member can repair itself within seconds, but its disk or memory still needs a check.
      - alert: raftkvAlarmCorrupt
        expr: max by (cluster, namespace, job) (max_over_time(raftkv_alarms{alarm="CORRUPT"}[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "the alarm CORRUPT was raised: the data of the members differs"
          description: >-
            A member with wrong data refuses requests until it has copied the data of the others. If no quorum agrees, all refuse writes.
            Run raftkv alarm list and raftkv doctor, and check that member's disk and memory.
          mend: "raftkv alarm list; raftkv doctor"
      - alert: raftkvSplitBrain
        expr: raftkv_other_histories > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "two histories: the log of {{ $labels.instance }} has diverged from that of {{ $value }} other nodes"
          description: >-
            If both sides serve, clients see different data, and two can hold the same lock. raftkv doctor names the sides. Stop one, and
            keep its data, which can have writes that the other lacks.
          mend: "raftkv doctor"
      # Other files can fill a disk while the database is small.
      - alert: raftkvDiskAlmostFull
        expr: >-
          raftkv_disk_room_bytes < 256 * 1024 ^ 2
          or raftkv_disk_room_bytes and predict_linear(raftkv_disk_room_bytes[1h], 3600) < 0 and raftkv_disk_room_bytes offset 30m
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} has room for only {{ $value | humanize1024 }}B more"
          description: >-
            A member with a full disk cannot store writes. Enlarge the disk, or delete other files; raftkv defrag returns free pages.
          mend: "enlarge the disk, or delete other files; raftkv defrag returns free pages"
      - alert: raftkvOneMoreLossEndsTheQuorum
        expr: >-
          max by (cluster, namespace, job) (raftkv_failures_tolerated) < 1
          and max by (cluster, namespace, job) (raftkv_voters) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "the cluster cannot tolerate another failure"
          description: "If one more voter fails, writes stop. Restart no member now. raftkv doctor names the members, links or permissions to repair."
          mend: "raftkv doctor"
      # By default, a spare replaces a lost voter after five minutes. This alert leaves the leader time for that.
      - alert: raftkvZoneHoldsQuorum
        expr: max by (cluster, namespace, job) (raftkv_survives_zone_loss) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the loss of one zone would stop the cluster"
          description: "Too many of the working voters share a zone, or the others could elect no leader. raftkv doctor names the step that helps."
          mend: "raftkv doctor"
      # Each return of a member resets the two alerts above. One restart or outage makes only two changes.
      - alert: raftkvMemberMostlyAbsent
        expr: >-
          avg_over_time((max by (cluster, namespace, job, member) (raftkv_member_absent))[15m:10s]) > 0.5
          and changes((max by (cluster, namespace, job, member) (raftkv_member_absent))[15m:10s]) > 3
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} fails again and again, and is absent most of the time"
          description: "It will probably be absent when another member fails. Check its log, its host and its network, or replace it."
          mend: "raftkv why --all"
      - alert: raftkvNoSpareLeft
        expr: >-
          max by (cluster, namespace, job) (raftkv_spares) == 0
          and max by (cluster, namespace, job) (raftkv_learners) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "no spare is left: a voter that is lost is not replaced"
          description: "The spares are down or behind. Start them again, or add one with raftkv serve --name NAME --join URL."
          mend: "start the lost members again, or raftkv serve --name NAME --join URL"
      - alert: raftkvTieBreakerUnreachable
        expr: raftkv_tie_breaker_readable == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read the tie-breaker record: if half of the members fail, it cannot take over"
          description: "Check this member's access to the record's directory or bucket. raftkv tie-breaker show prints its address."
          mend: "raftkv tie-breaker show"
      - alert: raftkvTieBreakerRefusesWrites
        expr: raftkv_tie_breaker_writable == 0 and raftkv_tie_breaker_readable == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write the tie-breaker record: if half of the members fail, it cannot take over"
          description: "Check this member's permission to write the record, and the free space there. raftkv tie-breaker show prints the error."
          mend: "raftkv tie-breaker show"
      - alert: raftkvFailoverTooSlow
        expr: raftkv_last_failover_seconds > 2 and time() - raftkv_last_failover_timestamp_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} was without a leader for {{ $value | humanizeDuration }}"
          description: "Requests have waited or failed during this time. raftkv why --last 1 shows the steps of the failover."
          mend: "raftkv why --last 1"
      - alert: raftkvBackupBehind
        expr: time() - max by (cluster, namespace, job, archive) (raftkv_backup_stored_timestamp_seconds) > 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the continuous backup in {{ $labels.archive }} is behind: recent writes would be lost with this site"
          description: "Check that the backup process runs, and reaches the cluster and its archive. raftkv doctor shows its last report."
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
          description: "A restore from this archive might fail. raftkv doctor shows the problem that the backup reports."
          mend: "raftkv doctor"
      - alert: raftkvLastBackupTooOld
        expr: >-
          time() - max by (cluster, namespace, job) (raftkv_last_backup_timestamp_seconds) > 7 * 86400
          and time() - min by (cluster, namespace, job) (raftkv_record_since_timestamp_seconds) > 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "no snapshot was saved within a week"
          description: "If all members lose their data, later writes are lost. Run raftkv snapshot save FILE, or start a continuous backup."
          mend: "raftkv snapshot save FILE"
      - alert: raftkvLastDrillTooOld
        expr: >-
          time() - max by (cluster, namespace, job) (raftkv_last_drill_passed_timestamp_seconds) > 30 * 86400
          and time() - min by (cluster, namespace, job) (raftkv_record_since_timestamp_seconds) > 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "no failover was tried for {{ $value | humanizeDuration }}"
          description: "A fault in the failover would show only in an outage. Run raftkv drill --fault transfer."
          mend: "raftkv drill --fault transfer"
      - alert: raftkvLastDrillFailed
        expr: >-
          max by (cluster, namespace, job) (raftkv_last_drill_timestamp_seconds)
          > max by (cluster, namespace, job) (raftkv_last_drill_passed_timestamp_seconds)
        labels: { severity: warning }
        annotations:
          summary: "the last drill failed, so the next failover might fail, too"
          description: "Fix the cause that the drill has printed, and repeat the drill that raftkv doctor names."
          mend: "raftkv doctor"
      - alert: raftkvCertificateEndsSoon
        expr: raftkv_certificate_end_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.flag }} {{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: "After that, new connections fail. Replace the file. If systemd's LoadCredential= passes it, also restart the member."
          mend: "replace the file; if systemd's LoadCredential= passes it, also restart the member"
      - alert: raftkvClientCertificateEndsSoon
        # A later certificate of the same name, at any member, shows that the client was renewed.
        expr: >-
          (
            max by (cluster, namespace, job, name) (raftkv_client_certificate_end_timestamp_seconds * raftkv_client_certificate_ending)
            >= max by (cluster, namespace, job, name) (raftkv_client_certificate_end_timestamp_seconds)
          ) - time()
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the certificate of the client {{ $labels.name }} ends in {{ $value | humanizeDuration }}"
          description: "After that, its next connection fails. The alert ends with the first connection that uses a new certificate."
          mend: "renew the client's certificate"
      - alert: raftkvDependencyFails
        expr: raftkv_remembered_names + raftkv_silent_files + raftkv_logs_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} continues without its name servers, its certificate files or its log"
          description: "It uses the last addresses and files, and drops log lines. raftkv doctor says what has failed."
          mend: "raftkv doctor"
      - alert: raftkvVersionsMixed
        expr: count without (version) (count by (cluster, namespace, job, version) (raftkv_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "the members have run {{ $value }} versions for a day"
          description: >-
            New features stay off until all members have them. Upgrade the others one by one, each after raftkv doctor --may-stop NAME
            --wait 10m.
          mend: "finish the upgrade: raftkv doctor --may-stop NAME --wait 10m"
      - alert: raftkvClocksApart
        expr: >-
          max by (cluster, namespace, job) (raftkv_clock_timestamp_seconds - timestamp(raftkv_clock_timestamp_seconds))
          - min by (cluster, namespace, job) (raftkv_clock_timestamp_seconds - timestamp(raftkv_clock_timestamp_seconds)) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the members' clocks are {{ $value | humanizeDuration }} apart"
          description: >-
            Logs are hard to compare, and programs on these hosts start schedules and delayed jobs at the wrong time. Synchronize the
            clocks: timedatectl set-ntp true.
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
          description: "They do not run again by themselves. raftkv queue list QUEUE --state failed shows their errors. Retry or delete them."
          mend: "raftkv queue count; raftkv queue list QUEUE --state failed; then retry or delete them"
      - alert: raftkvQueueUnattended
        expr: min by (cluster, namespace, job, queue) (raftkv_queue_unattended_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'no worker runs a job of {{ or $labels.queue "a queue" }}, and one has waited for {{ $value | humanizeDuration }}'
          description: "Jobs wait until a worker takes them. Find the queue with raftkv queue count, and start a worker."
          mend: "raftkv queue count; start a worker"
      # Each member measures from the moment at which it first saw the job run, so a restarted one reports less.
      - alert: raftkvWorkerHung
        expr: max by (cluster, namespace, job, queue) (raftkv_queue_longest_running_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'a worker might hang: a job of {{ or $labels.queue "a queue" }} has run for {{ $value | humanizeDuration }}'
          description: >-
            A worker that hangs keeps its job, because it still renews its lease. raftkv queue list QUEUE --state running names the worker.
            Restart it, and set the queue's time_limit. Raise this threshold if jobs may take so long.
          mend: "raftkv queue list QUEUE --state running; restart that worker, and set time_limit"
      # A backlog that shrinks is no problem, and a queue without any running job has the alert raftkvQueueUnattended.
      - alert: raftkvQueueStalled
        expr: >-
          min by (cluster, namespace, job, queue) (raftkv_queue_oldest_waiting_seconds) > 3600
          unless min by (cluster, namespace, job, queue) (delta(raftkv_queue_jobs{state="waiting"}[30m])) < 0
          unless min by (cluster, namespace, job, queue) (raftkv_queue_unattended_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'a job of {{ or $labels.queue "a queue" }} has waited for {{ $value | humanizeDuration }}, and the backlog does not shrink'
          description: >-
            The workers hang, or are slower than the producers. Find the queue with raftkv queue count. Restart its workers, or add more.
          mend: "raftkv queue count; restart workers that hang, or add workers"
      - alert: raftkvScheduleOverdue
        expr: min by (cluster, namespace, job, schedule) (raftkv_schedule_overdue_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.schedule "a schedule" }} should have succeeded {{ $value | humanizeDuration }} ago'
          description: >-
            No process runs it, or its job hangs or fails. raftkv queue schedules shows which. If it is no longer needed, run raftkv del
            NAME.
          mend: "raftkv queue schedules; if it is no longer needed, raftkv del NAME"
