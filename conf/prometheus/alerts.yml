# Alerts for kvcore nodes and Sentinels. docs/monitoring.md says what to do about each.
groups:
  - name: kvcore
    rules:
      - alert: KvcoreDown
        expr: up{job=~".*kvcore.*"} == 0 or redis_up{job=~".*kvcore.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, or refuses INFO."

      - alert: KvcoreThreadStuck
        expr: kvcore_stuck_threads > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A thread of {{ $labels.instance }} has work and makes no progress."

      - alert: KvcoreAlertsBlind
        expr: kvcore_sentinel_up == 0 or kvcore_scrape_refused{cmd=~"(cluster|sentinel).*"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} gives no metrics of its Sentinel or cluster."

      - alert: KvcoreWritesRefused
        expr: increase(redis_errors_total{err=~"OOM|MISCONF|NOREPLICAS"}[2m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes with {{ $labels.err }}."

      - alert: KvcoreLoginsRefused
        expr: increase(redis_errors_total{err="WRONGPASS"}[5m]) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps getting wrong passwords."

      - alert: KvcoreAuditLinesDropped
        expr: increase(kvcore_audit_dropped_lines_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The log of {{ $labels.instance }} lacks audit lines, as there were too many."

      - alert: KvcoreMemoryNearLimit
        expr: |-
          redis_memory_used_bytes / (redis_memory_max_bytes > 0) > 0.9
          and on (job, instance) (
            redis_instance_info{maxmemory_policy="noeviction"}
            or redis_instance_info{maxmemory_policy=~"volatile-.*"} unless on (job, instance) redis_db_keys_expiring > 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory, and may not evict."

      - alert: KvcoreClientsNearLimit
        expr: redis_connected_clients / redis_max_clients > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of maxclients."

      - alert: KvcoreCoreSaturated
        expr: sum without (mode) (rate(kvcore_core_cpu_seconds_total[5m])) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Core {{ $labels.core }} of {{ $labels.instance }} has no time to spare."

      - alert: KvcoreDiskFailing
        expr: redis_rdb_last_bgsave_status == 0 or redis_aof_last_write_status == 0 or redis_aof_last_bgrewrite_status == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot write its files."

      - alert: KvcoreFsyncSlow
        expr: |-
          sum without (core) (rate(kvcore_core_fsync_seconds_total[5m]))
          / sum without (core) (rate(kvcore_core_fsyncs_total[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A sync of the append-only file of {{ $labels.instance }} takes {{ $value | humanizeDuration }}."

      - alert: KvcoreReplicaLinkDown
        expr: redis_master_link_up == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is without its primary {{ $labels.master_host }}:{{ $labels.master_port }}."

      - alert: KvcoreReplicaSkippedWrites
        expr: kvcore_replication_skipped_writes > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not apply {{ $value }} commands of its primary."

      - alert: KvcoreReplicaLagging
        expr: |-
          kvcore_replica_lag_bytes > 64 * 2^20
          or ignoring (slave_state) redis_connected_slave_lag_seconds{slave_state="online"} > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.slave_ip }}:{{ $labels.slave_port }} is far behind {{ $labels.instance }}."

      - alert: KvcoreFullSyncsRepeat
        expr: increase(redis_replica_resyncs_full[30m]) > 2.5 * clamp_min(redis_connected_slaves, 1)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sends its whole data set again and again."

      - alert: KvcorePrimaryFenced
        expr: kvcore_fenced == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because too few Sentinels confirm it."

      - alert: KvcoreNoMajority
        expr: |-
          sum without (state) (kvcore_majority_state{state=~"forming|no-majority|candidate"}) == 1
          or 2 * kvcore_majority_members_online < kvcore_majority_members
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no majority of its group."

      - alert: KvcoreMemberMissing
        expr: kvcore_member_online == 0 and on (job, instance) kvcore_majority_state{state="leader"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} commits without the member {{ $labels.member_ip }}:{{ $labels.member_port }}."

      - alert: KvcoreNoSuccessor
        expr: kvcore_sentinel_down_without_successor == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.master_name }} is down, and no replica can be promoted."

      - alert: KvcoreNoPromotableReplica
        expr: kvcore_sentinel_promotable_replicas == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No replica could replace {{ $labels.master_name }}."

      - alert: KvcoreSentinelQuorumLost
        expr: max without (message) (redis_sentinel_master_ckquorum_status) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} sees too few Sentinels for a failover of {{ $labels.master_name }}."

      - alert: KvcoreClusterDown
        expr: redis_cluster_state == 0 or redis_cluster_slots_fail > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} sees slots that no node serves."

      - alert: KvcoreCertificateExpiring
        expr: kvcore_tls_certificate_expires_in_seconds < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."

      - alert: KvcoreArchiveBehind
        expr: kvcore_archive_age_seconds > 300
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The newest restore point of {{ $labels.instance }} is {{ $value | humanizeDuration }} old."

      - alert: KvcoreArchiverGone
        expr: present_over_time(kvcore_archive_age_seconds[1d]) unless on (job) kvcore_archive_age_seconds
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The archiver {{ $labels.instance }} is gone, and its job has no other."

      - alert: KvcoreArchiveGap
        expr: kvcore_archive_last_gap_time_seconds > 0 > time() - 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not continue a stream, so some restore points are missing."

      - alert: KvcoreArchiveLostObjects
        expr: kvcore_archive_last_loss_time_seconds > 0 > time() - 86400
        labels:
          severity: critical
        annotations:
          summary: "The store of {{ $labels.instance }} has lost objects that the newest restore point needed."
