# Unit tests of alerts.yml; ./test runs them. Each check lists all alerts that fire at its time.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a partitioned follower (2) neither raises nor silences the alert, nor does another cluster
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_age_seconds{job="db", instance="1", pod="db-1", namespace="good"}', values: 2x30}
      - {series: 'kontiki_backup_age_seconds{job="db", instance="2", pod="db-2", namespace="good"}', values: 0+60x30}
      - {series: 'kontiki_backup_age_seconds{job="db", instance="1", pod="db-1", namespace="bad"}', values: 2x9 60+60x20}
      - {series: 'kontiki_backup_age_seconds{job="db", instance="2", pod="db-2", namespace="bad"}', values: 0+60x30}
    promql_expr_test:
      - expr: &firing sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KontikiBackupBehind", job="db", namespace="bad"}', value: 1}

  - name: the metric vanishes from a cluster, or from one member
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_age_seconds{job="all", instance="1"}', values: 0x5 stale}
      - {series: 'kontiki_backup_age_seconds{job="one", instance="1"}', values: 0x90}
      - {series: 'kontiki_check_damaged{job="one", instance="1"}', values: 0x90}
      - {series: 'kontiki_backup_age_seconds{job="one", instance="2"}', values: 0x5 stale}
      - {series: 'kontiki_check_damaged{job="one", instance="2"}', values: 0x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="KontikiBackupMetricsMissing", job="all"}', value: 1}
          - {labels: '{alertname="KontikiBackupOff", job="one", instance="2"}', value: 1}

  - name: a gap counts for an hour, also if no scrape saw the counter rise
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_gaps_total{job="rises", instance="1"}', values: 0x99 1x99}
      - {series: 'kontiki_backup_gaps_total{job="new", instance="1"}', values: _x100 1x99}
      - {series: 'kontiki_backup_gaps_total{job="restarts", instance="1"}', values: 1x199}
      - {series: 'process_start_time_seconds{job="restarts", instance="1"}', values: 0x99 6000x99}
      - {series: 'kontiki_backup_gaps_total{job="old", instance="1"}', values: 1x29 _x30 1x139}
      - {series: 'kontiki_backup_gaps_total{job="none", instance="1"}', values: 0x199}
    promql_expr_test:
      - {expr: *firing, eval_time: 90m, exp_samples: []}
      - expr: *firing
        eval_time: 105m
        exp_samples:
          - {labels: '{alertname="KontikiBackupGap", job="rises"}', value: 1}
          - {labels: '{alertname="KontikiBackupGap", job="new"}', value: 1}
          - {labels: '{alertname="KontikiBackupGap", job="restarts"}', value: 1}
      - {expr: *firing, eval_time: 170m, exp_samples: []}

  - name: only lasting failures count
    interval: 1m
    input_series:
      - {series: 'kontiki_backup_failures_total{job="once", instance="1"}', values: 0 1x40}
      - {series: 'kontiki_backup_failures_total{job="lasting", instance="1"}', values: 0+1x40}
      - {series: 'kontiki_snap_db_failures_total{job="once", instance="1"}', values: 0 1x40}
      - {series: 'kontiki_snap_db_failures_total{job="lasting", instance="1"}', values: 0+1x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="KontikiBackupFailing", job="lasting"}', value: 1}
          - {labels: '{alertname="KontikiSnapDbFailing", job="lasting", instance="1"}', value: 1}

  - name: the scrubber stalls; a single member has nobody to compare with
    interval: 1m
    input_series:
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="alone", instance="1", check="tables"}', values: 0+60x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="alone", instance="1", check="contents"}', values: 0x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="good", instance="1", check="contents"}', values: 0+60x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="good", instance="1", check="hash_kv"}', values: 0x250}
      - {series: 'etcd_network_active_peers{job="good", instance="1", Local="a", Remote="b"}', values: 1x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="bad", instance="1", check="tables"}', values: 0+60x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="bad", instance="1", check="log"}', values: 0x250}
      - {series: 'kontiki_check_last_success_timestamp_seconds{job="bad", instance="1", check="contents"}', values: 0x250}
      - {series: 'etcd_network_active_peers{job="bad", instance="1", Local="a", Remote="b"}', values: 1x250}
    promql_expr_test:
      - {expr: *firing, eval_time: 230m, exp_samples: []}
      - expr: *firing
        eval_time: 250m
        exp_samples:
          - {labels: '{alertname="KontikiScrubStalled", job="bad", instance="1"}', value: 1}
          - {labels: '{alertname="KontikiDataNotCompared", job="bad", instance="1"}', value: 1}

  - name: damage is repaired, or stays
    interval: 1m
    input_series:
      - {series: 'kontiki_check_damaged{job="repaired", instance="1"}', values: 1x4 0x15}
      - {series: 'kontiki_repair_last_timestamp_seconds{job="repaired", instance="1"}', values: 0x4 300x1500}
      - {series: 'kontiki_check_damaged{job="stays", instance="1"}', values: 1x20}
      - {series: 'kontiki_repair_last_timestamp_seconds{job="stays", instance="1"}', values: 0x20}
      - {series: 'etcd_debugging_server_alarms{job="stays", instance="1", alarm_type="CORRUPT"}', values: _x10 1x10}
      - {series: 'etcd_debugging_server_alarms{job="stays", instance="1", alarm_type="NOSPACE"}', values: _x10 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KontikiMemberRepaired", job="repaired", instance="1"}', value: 1}
          - {labels: '{alertname="KontikiMemberDamaged", job="stays", instance="1"}', value: 1}
          - {labels: '{alertname="KontikiCorruptAlarm", job="stays", alarm_type="CORRUPT"}', value: 1}
      - {expr: *firing, eval_time: 25h, exp_samples: []}
