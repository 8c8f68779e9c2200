# Alert rules for quorate. Each job is one cluster. See docs/monitoring.md.
groups:
  - name: quorate-availability
    rules:
      - alert: QuorateClusterUnavailable
        expr: max by (job) (quorate_ready or 0 * up{job=~"quorate.*"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} can commit."
          description: "Start the missing nodes. /readyz of each node names its reason."

      - alert: QuorateNodeDown
        expr: up{job=~"quorate.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: "Start the node, or check the network and the certificate of Prometheus."

      - alert: QuorateNodeNotReady
        expr: quorate_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot commit."
          description: "/readyz and the status page of the node name the reason."

      - alert: QuorateGroupFaulted
        expr: max by (job, instance) (quorate_group_faulted) == 1
        labels: { severity: critical }
        annotations:
          summary: "A fault has stopped a group on {{ $labels.instance }}."
          description: "Read the log of the node, remove the cause, and restart the node."

      - alert: QuorateClusterSplit
        expr: count by (job) (count by (job, timeline) (quorate_timeline_info)) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The nodes of {{ $labels.job }} continue different timelines."
          description: "Old nodes run after a restore or a recovery. `quorate status` names them."

      # A node that is cut off may not know that the move has ended.
      - alert: QuorateMoveUnfinished
        expr: >-
          max by (job) (quorate_problem{kind="move_unfinished"}
          and on (job, instance) quorate_ready == 1) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Writes to a namespace of {{ $labels.job }} wait for a move."
          description: "`quorate namespace list` names it. Repeat the move, or cancel it."

      - alert: QuorateGroupNotJoined
        expr: quorate_problem{kind="group_not_joined"} == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not joined an added group."
          description: "Restart all nodes with the same shard.added_groups."

      - alert: QuorateGroupHalted
        expr: max by (job) (quorate_problem{kind="group_halted"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "A group has halted in {{ $labels.job }}."
          description: "The status names the panic or the tie, and the way out."

      - alert: QuorateStateDiffers
        expr: max by (job) (quorate_problem{kind="state_differs"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "Members have different states in {{ $labels.job }}."
          description: "The status names them. Repair the one that is wrong."

      - alert: QuorateValueNotStorable
        expr: max by (job) (quorate_problem{kind="value_not_storable"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "A value prevents checkpoints in {{ $labels.job }}."
          description: "The status names it. Correct the program, or remove the value."

      - alert: QuorateValueOverLimit
        expr: max by (job) (quorate_problem{kind="value_over_limit"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Values exceed a size limit in {{ $labels.job }}."
          description: "The status names the largest. Nothing stops it from growing."

      - alert: QuorateEncodingUnstable
        expr: max by (job) (quorate_problem{kind="encoding_unstable"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} cannot rely on the encoding of a type."
          description: "The status names the field. Correct the program."

      - alert: QuorateOpenFilesExhausted
        expr: quorate_problem{kind="open_files_exhausted"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot open a further file or connection."
          description: "Raise its limit on open files, or find what keeps them open."

      - alert: QuorateShrinkFailing
        expr: quorate_problem{kind="shrink_failing"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot give back the unused space in a checkpoint."
          description: "Check the disk, or enlarge the volume."

      - alert: QuorateValidatorEquivocated
        expr: max by (job) (quorate_problem{kind="validator_equivocated"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A validator of {{ $labels.job }} has voted or proposed twice."
          description: "The status names it. Remove it, or fix the cause and change its key."

      - alert: QuorateClientsStalled
        expr: quorate_problem{kind="clients_stalled"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has disconnected stalled clients."
          description: "`quorate status` has the details."

      - alert: QuorateEtcdImportUnfinished
        expr: quorate_problem{kind="etcd_import_unfinished"} == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "An import from etcd is unfinished."
          description: "`quorate status` has the details."

      - alert: QuorateDiskSlow
        expr: quorate_problem{kind="disk_slow"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Writing the log on {{ $labels.instance }} takes longer than log.stall_timeout."
          description: "Check what else uses the disk. If all nodes are slow, check shared storage."

      - alert: QuorateRoundsTooSlow
        expr: max by (job) (quorate_problem{kind="rounds_too_slow"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Proposals of {{ $labels.job }} do not arrive within timeout_max."
          description: "Check the links of the validators, or raise that setting."

      - alert: QuorateValidatorsDiffer
        expr: max by (job) (quorate_problem{kind="validators_differ"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The groups of {{ $labels.job }} have different validators."
          description: "Let the operators approve the last change again."

      - alert: QuorateEffectsStuck
        expr: max by (job) (quorate_problem{kind=~"effects_waiting|effect_failing"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Effects do not run in {{ $labels.job }}."
          description: "The status says why. A full outbox refuses commands."

      # A rolling upgrade to a new version of a type has this problem until its last node is done.
      - alert: QuorateTypeNotActive
        expr: max by (job) (quorate_problem{kind="type_not_active"}) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A version or a command of a type is not active in {{ $labels.job }}."
          description: "The status page names the members that it waits for. Finish the upgrade."

      - alert: QuorateOtherFounding
        expr: max by (job) (quorate_problem{kind="cluster_split"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster {{ $labels.job }} is split."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateNodeRunsTwice
        expr: max by (job) (quorate_problem{kind="node_runs_twice"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Two processes run as the same node of {{ $labels.job }}."
          description: "`quorate status` names the address of the second one. Stop it."

      - alert: QuorateAccessOpen
        expr: max by (job) (quorate_problem{kind="access_open"}) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Every client of {{ $labels.job }} has all rights."
          description: "Set `cluster.admin` on each node, to the names of the administrators or to `*`."

      - alert: QuorateServiceNotRunning
        expr: max by (job) (quorate_problem{kind="service_not_running"}) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is configured for backups or a port that its program does not start."
          description: "`quorate status` names the key. Start the service in the program, or remove the key."

      - alert: QuorateVoterSilent
        expr: max by (job) (quorate_problem{kind="voter_silent"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A voter of {{ $labels.job }} stays silent."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateSeedsOutdated
        expr: max by (job) (quorate_problem{kind="seeds_outdated"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "New nodes and clients cannot find {{ $labels.job }}."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateStageNotStored
        expr: max by (job) (quorate_problem{kind="stage_not_stored"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} cannot store its stage."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateDataDamaged
        expr: max by (job) (quorate_problem{kind="data_damaged"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A node of {{ $labels.job }} has corrupt data that it has not repaired."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateDamageMended
        expr: max by (job) (quorate_problem{kind="damage_mended"}) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} has repaired a corrupt file."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateScrubFailing
        expr: max by (job) (quorate_problem{kind="scrub_failing"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} cannot check its files."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateEtcdTaskFailing
        expr: max by (job) (quorate_problem{kind="etcd_task_failing"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The etcd API of {{ $labels.job }} cannot announce a URL, or compact."
          description: "`quorate status` names the nodes, and what to do."

      - alert: QuorateSubscriptionFailed
        expr: max by (job) (quorate_problem{kind="subscription_failed"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A handler in {{ $labels.job }} gets no more frames."
          description: "`quorate status` names the nodes, and their logs the cause."

      - alert: QuorateFramesUnreleased
        expr: max by (job) (quorate_problem{kind="frames_unreleased"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The frames that {{ $labels.job }} keeps are filling its nodes."
          description: "Save a copy of the handler's store, and run `quorate release` with its cursor."

      - alert: QuorateFramesNotKept
        expr: max by (job) (quorate_problem{kind="frames_not_kept"}) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A lagging handler in {{ $labels.job }} can lose frames."
          description: "Upgrade all nodes, and unset `node.protocol_max`."

      - alert: QuorateJoinFailing
        expr: max by (job) (quorate_problem{kind="join_failing"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A new node of {{ $labels.job }} does not get its role."
          description: "The status pages of the leader and of that node name the reason."

      - alert: QuorateReloadFailed
        expr: |
          quorate_problem{
            kind=~"certificate_reload_failed|http_reload_failed|revocation_not_stored"
          } == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still uses its old certificates or tokens."
          description: "`quorate status` and the status page name the reason."

      - alert: QuoratePeerSilent
        expr: min by (job, peer) (quorate_peer_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} receives no heartbeats from {{ $labels.peer }}."
          description: "Start the node, or check the network. If its disk is lost, replace it."

      # With driver quorum, proposers take turns.
      - alert: QuorateFrequentElections
        expr: |
          max by (job) (
            increase(quorate_group_leader_changes_total[15m])
            and on (job, instance) quorate_node_info{driver="raft"}
          ) > 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A group of {{ $labels.job }} changes its leader often."
          description: "Look for a slow disk, a busy processor or packet loss."

  - name: quorate-performance
    rules:
      - alert: QuoratePeerLagging
        expr: max by (job, peer) (quorate_group_peer_lag_batches) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} of {{ $labels.job }} lags by {{ $value }} batches."
          description: "Check its disk, its processor and its network."

      - alert: QuorateApplyLagging
        expr: max by (job, instance) (quorate_group_apply_lag_batches) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not applied {{ $value }} decided batches."
          description: "Check its disk and its processor."

      - alert: QuorateSlowFlushes
        expr: histogram_quantile(0.99, rate(quorate_log_flush_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log flushes on {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          description: "Check what else uses the disk, or use a faster one."

      - alert: QuorateProposalsUnsuccessful
        expr: |
          sum by (job, instance) (rate(quorate_group_proposal_timeouts_total[5m]))
          + sum by (job, instance) (rate(quorate_proposals_failed_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Proposals on {{ $labels.instance }} keep timing out or failing."
          description: "The node is overloaded, or clients exceed a limit; their errors name it."

      - alert: QuorateSnapshotsFailing
        expr: increase(quorate_snapshots_total{outcome="failed"}[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "Snapshots from {{ $labels.instance }} do not arrive."
          description: "`quorate status` names the reason. Check the disk space of the receiver."

  - name: quorate-backups
    rules:
      - alert: QuorateBackupOverdue
        expr: >-
          time() - max by (job) (quorate_backup_newest_time_seconds)
          > 2 * max by (job) (quorate_backup_interval_seconds)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no backup from the last two intervals."
          description: "The logs of the nodes name the reason. See docs/backup.md."

      - alert: QuorateBackupFailing
        expr: increase(quorate_backup_failures_total[1h]) > 0
        for: 90m
        labels: { severity: warning }
        annotations:
          summary: "Backups or prunes of {{ $labels.instance }} keep failing."
          description: "The log of the node names the reason. See docs/backup.md."

      # The lease of a crashed process blocks the others for 30 minutes, and then expires.
      - alert: QuorateBackupBlocked
        expr: quorate_problem{kind=~"backup_failing|prune_failing"} == 1
        for: 45m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.kind }}."
          description: "`quorate status` and the status page name the reason."

  - name: quorate-capacity
    rules:
      - alert: QuorateDiskFull
        expr: quorate_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because its disk is full."
          description: >-
            Its status says how much is missing. Enlarge the volume, or delete keys. Never delete
            files in the data directory.

      - alert: QuorateLogShortOfSpace
        expr: quorate_log_short_of_space == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no free space for the log of: {{ $labels.holder }}."
          description: "Enlarge the volume. Its status names a peer that lags."

      - alert: QuorateDiskSpaceLow
        expr: quorate_disk_free_bytes < 2 ^ 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space."
          description: "Enlarge the volume, or delete other files."

      - alert: QuorateStateNearLimit
        expr: max by (job) (quorate_group_state_bytes / quorate_group_state_limit_bytes) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A group of {{ $labels.job }} is {{ $value | humanizePercentage }} full."
          description: "Delete keys, or raise the limit with `quorate kv limit`."

      - alert: QuorateStateFull
        expr: max by (job) (quorate_problem{kind="state_full"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A group of {{ $labels.job }} refuses writes that add data."
          description: "Delete keys, or raise the limit with `quorate kv limit`."

      - alert: QuorateSessionsNearLimit
        expr: max by (job) (quorate_problem{kind=~"sessions_near_limit|sessions_full"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The session table of a group of {{ $labels.job }} is nearly full."
          description: "Find the program that opens many sessions, and let it reuse or close them."

      - alert: QuorateSessionsFull
        expr: max by (job) (quorate_problem{kind="sessions_full"}) == 1
        labels: { severity: critical }
        annotations:
          summary: "A group of {{ $labels.job }} refuses new sessions."
          description: "Stop the program that opens many sessions. Idle sessions then expire."

      - alert: QuorateColdStoreFailing
        expr: quorate_problem{kind="cold_store_failing"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot move idle namespaces to disk."
          description: "`quorate status` and the status page name the reason."

      - alert: QuorateHttpConnectionsFull
        expr: >-
          increase(quorate_http_refusals_total[5m]) > 0
          or increase(quorate_http_evictions_total{kind="authenticated"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses or closes HTTP connections at its limit."
          description: "Its log names the principal with the most. Raise http.connections_max."

      - alert: QuorateCertificateExpiring
        expr: quorate_problem{kind="certificate_expiring"} == 1
        labels: { severity: warning }
        annotations:
          summary: "A certificate on {{ $labels.instance }} expires."
          description: "Its renewal is overdue. See docs/certificates.md."
