# Run `promtool test rules deploy/monitoring/alerts_test.yml`. Each test gives two hours of samples,
# and lists all alerts that fire at their end.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster
    interval: 1m
    input_series:
      - { series: 'up{job="quorate",instance="n1"}', values: 1x120 }
      - { series: 'quorate_ready{job="quorate",instance="n1"}', values: 1x120 }
      - series: 'quorate_timeline_info{job="quorate",instance="n1",timeline="first"}'
        values: 1x120
      - series: 'quorate_timeline_info{job="quorate",instance="n2",timeline="first"}'
        values: 1x120
      - { series: 'quorate_problem{job="quorate",instance="n1",kind="state_full"}', values: 0x120 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="backup_failing"}'
        values: 0x120
      - { series: 'quorate_disk_free_bytes{job="quorate",instance="n1"}', values: 2000000000x120 }
      - { series: 'quorate_backup_interval_seconds{job="quorate",instance="n1"}', values: 3600x120 }
      - series: 'quorate_backup_newest_time_seconds{job="quorate",instance="n1"}'
        values: 0+60x120
    promql_expr_test:
      - expr: &firing group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples: []

  - name: two clusters with a timeline each
    interval: 1m
    input_series:
      - series: 'quorate_timeline_info{job="quorate",instance="n1",timeline="first"}'
        values: 1x120
      - series: 'quorate_timeline_info{job="quorate-drill",instance="n1",timeline="7"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples: []

  - name: a short move, and a lease that expires
    interval: 1m
    input_series:
      - { series: 'quorate_ready{job="quorate",instance="n1"}', values: 1x120 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="move_unfinished"}'
        values: 0x116 1x3
      - series: 'quorate_problem{job="quorate",instance="n1",kind="backup_failing"}'
        values: 0x88 1x31
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples: []

  - name: all nodes are down
    interval: 1m
    input_series:
      - { series: 'up{job="quorate",instance="n1"}', values: 0x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateClusterUnavailable"}', value: 1 }
          - { labels: '{alertname="QuorateNodeDown"}', value: 1 }

  - name: a node that is cut off during a move, or whose disk is stalled
    interval: 1m
    input_series:
      - { series: 'quorate_ready{job="quorate",instance="n1"}', values: 0x120 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="move_unfinished"}'
        values: 1x120
      - { series: 'quorate_ready{job="quorate",instance="n2"}', values: 1x120 }
      - { series: 'quorate_peer_up{job="quorate",instance="n2",peer="n1"}', values: 0x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateNodeNotReady"}', value: 1 }
          - { labels: '{alertname="QuoratePeerSilent"}', value: 1 }

  - name: a stopped group
    interval: 1m
    input_series:
      - { series: 'quorate_group_faulted{job="quorate",instance="n1",group="g1"}', values: 1x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateGroupFaulted"}', value: 1 }

  - name: old nodes run after a recovery
    interval: 1m
    input_series:
      - { series: 'quorate_timeline_info{job="quorate",instance="n1",timeline="7"}', values: 1x120 }
      - series: 'quorate_timeline_info{job="quorate",instance="n2",timeline="first"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateClusterSplit"}', value: 1 }

  - name: an interrupted move
    interval: 1m
    input_series:
      - { series: 'quorate_ready{job="quorate",instance="n1"}', values: 1x120 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="move_unfinished"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateMoveUnfinished"}', value: 1 }

  - name: an added group that never forms
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="group_not_joined"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateGroupNotJoined"}', value: 1 }

  - name: a failed reload of certificates
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="certificate_reload_failed"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateReloadFailed"}', value: 1 }

  - name: a failed reload of tokens
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="http_reload_failed"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateReloadFailed"}', value: 1 }

  - name: elections with raft
    interval: 1m
    input_series:
      - series: 'quorate_group_leader_changes_total{job="quorate",instance="n1"}'
        values: 0+1x120
      - { series: 'quorate_node_info{job="quorate",instance="n1",driver="raft"}', values: 1x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateFrequentElections"}', value: 1 }

  - name: proposers that take turns
    interval: 1m
    input_series:
      - series: 'quorate_group_leader_changes_total{job="quorate",instance="n1"}'
        values: 0+1x120
      - { series: 'quorate_node_info{job="quorate",instance="n1",driver="quorum"}', values: 1x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples: []

  - name: lag
    interval: 1m
    input_series:
      - series: 'quorate_group_peer_lag_batches{job="quorate",instance="n1",peer="n2"}'
        values: 1001x120
      - { series: 'quorate_group_apply_lag_batches{job="quorate",instance="n1"}', values: 1001x120 }
      - series: 'quorate_snapshots_total{job="quorate",instance="n1",outcome="failed"}'
        values: 0+1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuoratePeerLagging"}', value: 1 }
          - { labels: '{alertname="QuorateApplyLagging"}', value: 1 }
          - { labels: '{alertname="QuorateSnapshotsFailing"}', value: 1 }

  - name: a slow disk
    interval: 1m
    input_series:
      - series: 'quorate_log_flush_duration_seconds_bucket{job="quorate",instance="n1",le="0.2"}'
        values: 0x120
      - series: 'quorate_log_flush_duration_seconds_bucket{job="quorate",instance="n1",le="+Inf"}'
        values: 0+9x120
      - series: 'quorate_group_proposal_timeouts_total{job="quorate",instance="n1"}'
        values: 0+1x120
      - { series: 'quorate_proposals_failed_total{job="quorate",instance="n1"}', values: 0x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateSlowFlushes"}', value: 1 }
          - { labels: '{alertname="QuorateProposalsUnsuccessful"}', value: 1 }

  - name: backups that always fail
    interval: 1m
    input_series:
      - { series: 'quorate_backup_interval_seconds{job="quorate",instance="n1"}', values: 600x120 }
      - { series: 'quorate_backup_newest_time_seconds{job="quorate",instance="n1"}', values: 0x120 }
      - { series: 'quorate_backup_failures_total{job="quorate",instance="n1"}', values: 0+1x120 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="backup_failing"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateBackupOverdue"}', value: 1 }
          - { labels: '{alertname="QuorateBackupFailing"}', value: 1 }
          - { labels: '{alertname="QuorateBackupBlocked"}', value: 1 }

  - name: a prune that fails once, and is not repeated for hours
    interval: 1m
    input_series:
      - { series: 'quorate_backup_failures_total{job="quorate",instance="n1"}', values: 0 1x119 }
      - series: 'quorate_problem{job="quorate",instance="n1",kind="prune_failing"}'
        values: 0 1x119
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateBackupBlocked"}', value: 1 }

  - name: a rolling upgrade of a type that is not finished
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="type_not_active"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n2",kind="type_not_active"}'
        values: 0x10 1x109
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [] }
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateTypeNotActive"}', value: 1 }

  - name: mistakes of the application
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="group_halted"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="state_differs"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="value_not_storable"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="encoding_unstable"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="open_files_exhausted"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="shrink_failing"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="validator_equivocated"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="rounds_too_slow"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="disk_slow"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="validators_differ"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="etcd_import_unfinished"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="clients_stalled"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="value_over_limit"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="effect_failing"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateGroupHalted"}', value: 1 }
          - { labels: '{alertname="QuorateStateDiffers"}', value: 1 }
          - { labels: '{alertname="QuorateValueNotStorable"}', value: 1 }
          - { labels: '{alertname="QuorateEncodingUnstable"}', value: 1 }
          - { labels: '{alertname="QuorateOpenFilesExhausted"}', value: 1 }
          - { labels: '{alertname="QuorateShrinkFailing"}', value: 1 }
          - { labels: '{alertname="QuorateValidatorEquivocated"}', value: 1 }
          - { labels: '{alertname="QuorateRoundsTooSlow"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSlow"}', value: 1 }
          - { labels: '{alertname="QuorateValidatorsDiffer"}', value: 1 }
          - { labels: '{alertname="QuorateEtcdImportUnfinished"}', value: 1 }
          - { labels: '{alertname="QuorateClientsStalled"}', value: 1 }
          - { labels: '{alertname="QuorateValueOverLimit"}', value: 1 }
          - { labels: '{alertname="QuorateEffectsStuck"}', value: 1 }

  - name: a cluster that does not heal
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="cluster_split"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="node_runs_twice"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="access_open"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="service_not_running"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="voter_silent"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="seeds_outdated"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="stage_not_stored"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="data_damaged"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="damage_mended"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="scrub_failing"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="etcd_task_failing"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="subscription_failed"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="frames_unreleased"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="frames_not_kept"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="join_failing"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateOtherFounding"}', value: 1 }
          - { labels: '{alertname="QuorateNodeRunsTwice"}', value: 1 }
          - { labels: '{alertname="QuorateAccessOpen"}', value: 1 }
          - { labels: '{alertname="QuorateServiceNotRunning"}', value: 1 }
          - { labels: '{alertname="QuorateVoterSilent"}', value: 1 }
          - { labels: '{alertname="QuorateSeedsOutdated"}', value: 1 }
          - { labels: '{alertname="QuorateStageNotStored"}', value: 1 }
          - { labels: '{alertname="QuorateDataDamaged"}', value: 1 }
          - { labels: '{alertname="QuorateDamageMended"}', value: 1 }
          - { labels: '{alertname="QuorateScrubFailing"}', value: 1 }
          - { labels: '{alertname="QuorateEtcdTaskFailing"}', value: 1 }
          - { labels: '{alertname="QuorateSubscriptionFailed"}', value: 1 }
          - { labels: '{alertname="QuorateFramesUnreleased"}', value: 1 }
          - { labels: '{alertname="QuorateFramesNotKept"}', value: 1 }
          - { labels: '{alertname="QuorateJoinFailing"}', value: 1 }

  - name: a full disk
    interval: 1m
    input_series:
      - { series: 'quorate_disk_full{job="quorate",instance="n1"}', values: 1x120 }
      - { series: 'quorate_disk_free_bytes{job="quorate",instance="n1"}', values: 0x120 }
      - series: 'quorate_log_short_of_space{job="quorate",instance="n1",holder="peer"}'
        values: 1x120
      - series: 'quorate_problem{job="quorate",instance="n1",kind="cold_store_failing"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateDiskFull"}', value: 1 }
          - { labels: '{alertname="QuorateLogShortOfSpace"}', value: 1 }
          - { labels: '{alertname="QuorateDiskSpaceLow"}', value: 1 }
          - { labels: '{alertname="QuorateColdStoreFailing"}', value: 1 }

  - name: a full state
    interval: 1m
    input_series:
      - { series: 'quorate_group_state_bytes{job="quorate",instance="n1"}', values: 99x120 }
      - { series: 'quorate_group_state_limit_bytes{job="quorate",instance="n1"}', values: 100x120 }
      - { series: 'quorate_problem{job="quorate",instance="n1",kind="state_full"}', values: 1x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateStateNearLimit"}', value: 1 }
          - { labels: '{alertname="QuorateStateFull"}', value: 1 }

  - name: many sessions
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="sessions_near_limit"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateSessionsNearLimit"}', value: 1 }

  - name: a full session table
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="sessions_full"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateSessionsNearLimit"}', value: 1 }
          - { labels: '{alertname="QuorateSessionsFull"}', value: 1 }

  - name: refused HTTP requests
    interval: 1m
    input_series:
      - { series: 'quorate_http_refusals_total{job="quorate",instance="n1"}', values: 0+1x120 }
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateHttpConnectionsFull"}', value: 1 }

  - name: evicted HTTP connections
    interval: 1m
    input_series:
      - series: 'quorate_http_evictions_total{job="quorate",instance="n1",kind="authenticated"}'
        values: 0+1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateHttpConnectionsFull"}', value: 1 }

  - name: a certificate that expires in a day
    interval: 1m
    input_series:
      - series: 'quorate_problem{job="quorate",instance="n1",kind="certificate_expiring"}'
        values: 1x120
    promql_expr_test:
      - expr: *firing
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpiring"}', value: 1 }
