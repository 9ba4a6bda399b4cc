# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 5s
tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_service_ready{volume="v",instance="b"}', values: 0+0x300}
      - {series: 'ostrakon_service_healthy{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_maintenance{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_connected{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_fences_total{volume="v",result="failed"}', values: 3+0x300}
      - {series: 'node_textfile_mtime_seconds{file="ostrakon.prom"}', values: 0+60x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
  - name: a short move
    interval: 1m
    input_series:
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 1+0x7 0 0}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
  - name: a fail-over that is blocked
    interval: 1m
    input_series:
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_connected{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_fences_total{volume="v",result="failed"}', values: 0+1x9}
      - {series: 'ostrakon_maintenance{volume="v",instance="a"}', values: 0+0x300}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonServiceDown"}', value: 1}
          - {labels: '{alertname="OstrakonDisconnected"}', value: 1}
          - {labels: '{alertname="OstrakonFenceFails"}', value: 1}
  - name: a sick service on the last host
    interval: 1m
    input_series:
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_service_healthy{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_successors{volume="v",instance="b"}', values: 1+0x300}
      - {series: 'node_textfile_mtime_seconds{file="ostrakon.prom"}', values: 0+0x300}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonServiceUnhealthy"}', value: 1}
          - {labels: '{alertname="OstrakonNoSuccessor"}', value: 1}
          - {labels: '{alertname="OstrakonMetricsStale"}', value: 1}
  - name: maintenance
    interval: 1m
    input_series:
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1+0x300}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 0+0x300}
      - {series: 'ostrakon_maintenance{volume="v",instance="a"}', values: 1+0x300}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples:
          - {labels: '{alertname="OstrakonLongMaintenance"}', value: 1}
  - name: a damaged store
    interval: 1m
    input_series:
      - {series: 'ostrakon_store_damaged{volume="v",instance="a"}', values: 0 0 1 1}
      - {series: 'ostrakon_store_damaged{volume="w",instance="a"}', values: 0 0 0 0}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="OstrakonStoreDamaged"}', value: 1}
  - name: a standby that has lost its disk
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1+0x9}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 1 0+0x9}
      - {series: 'ostrakon_impaired{volume="v",instance="b",part="disk"}', values: 0 1+0x9}
      - {series: 'ostrakon_impaired{volume="v",instance="b",part="link"}', values: 0+0x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples:
          - {labels: '{alertname="OstrakonNoSuccessor"}', value: 1}
          - {labels: '{alertname="OstrakonHostImpaired"}', value: 1}
  - name: a link that comes and goes
    interval: 5s
    input_series:
      - {series: 'ostrakon_impaired{volume="v",instance="b",part="link"}', values: 0 1 0 0 1 0 0}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples:
          - {labels: '{alertname="OstrakonHostImpaired"}', value: 1}
  - name: a standby that cannot fence
    interval: 5s
    input_series:
      - {series: 'ostrakon_unfit{volume="v",instance="b"}', values: 0 1 1}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5s
        exp_samples:
          - {labels: '{alertname="OstrakonHostUnfit"}', value: 1}
  - name: a hand-over
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0+0x9}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0 0 1+0x9}
      - {series: 'ostrakon_successors{volume="v",instance="b"}', values: 1 0 0 1+0x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20s
        exp_samples: []
  - name: no leader
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0+0x9}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0+0x9}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20s
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
  - name: a store at 80%
    interval: 5s
    input_series:
      - {series: 'ostrakon_impaired{volume="v",instance="a",part="room"}', values: 0 1 1}
      - {series: 'ostrakon_store_full{volume="v",instance="a"}', values: 0 0 0}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5s
        exp_samples:
          - {labels: '{alertname="OstrakonStoreNearlyFull"}', value: 1}
  - name: a full store
    interval: 5s
    input_series:
      - {series: 'ostrakon_impaired{volume="v",instance="a",part="room"}', values: 0 1 1}
      - {series: 'ostrakon_store_full{volume="v",instance="a"}', values: 0 1 1}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5s
        exp_samples:
          - {labels: '{alertname="OstrakonStoreFull"}', value: 1}
  - name: one copy, then a sweep, then two
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1+0x30}
      - {series: 'ostrakon_copies{volume="v",instance="a"}', values: 1+0x18 2+0x11}
      - {series: 'ostrakon_swept_percent{volume="v",instance="a"}', values: 0+0x8 9+9x9 100+0x11}
      - {series: 'ostrakon_healed_blocks{volume="v",instance="a"}', values: 0+0x24 1+0x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20s
        exp_samples:
          - {labels: '{alertname="OstrakonOneCopy"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80s
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 130s
        exp_samples:
          - {labels: '{alertname="OstrakonCopyHealed"}', value: 1}
  - name: a repair before the first scrape
    interval: 1m
    input_series:
      - {series: 'ostrakon_healed_blocks{volume="v",instance="a"}', values: 1x70}
    promql_expr_test:
      - expr: count(ALERTS{alertname="OstrakonCopyHealed",alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: count(ALERTS{alertname="OstrakonCopyHealed",alertstate="firing"})
        eval_time: 65m
        exp_samples: []
  # From here on, each situation is tested at both scrape intervals, for any alert up to the given time.
  - name: a host that was stopped in maintenance, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x120}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 0x120}
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 0x120}
      - {series: 'ostrakon_maintenance{volume="v",instance="a"}', values: 0x120}
      - {series: 'ostrakon_maintenance{volume="v",instance="b"}', values: 1x120}
      - {series: 'ostrakon_connected{volume="v",instance="b"}', values: 0x120}
      - {series: 'ostrakon_stopped{volume="v",instance="b",file_name="ostrakon.prom"}', values: 1x120}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="/run/ostrakon.prom"}', values: 0x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonNoSuccessor"}', value: 1}
          - {labels: '{alertname="OstrakonServiceDown"}', value: 1}
          - {labels: '{alertname="OstrakonDisconnected"}', value: 1}
  - name: a killed node beside a stopped one, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_stopped{instance="b",file_name="ostrakon-1.prom"}', values: 1x120}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="ostrakon-1.prom"}', values: 0x120}
      - {series: 'ostrakon_stopped{instance="b",file_name="ostrakon-2.prom"}', values: 0x120}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="ostrakon-2.prom"}', values: 0x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonMetricsStale"}', value: 1}
  - name: a slow resync that stalls, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x120}
      - {series: 'ostrakon_copies{volume="v",instance="a"}', values: 2 1x120}
      - {series: 'ostrakon_swept_percent{volume="v",instance="a"}', values: 100 0 1x23 2x23 3x23 3x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OstrakonOneCopy"}', value: 1}
  - name: a lost replica, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x120}
      - {series: 'ostrakon_copies{volume="v",instance="a"}', values: 2 1x120}
      - {series: 'ostrakon_swept_percent{volume="v",instance="a"}', values: 100 0x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 25s
        exp_samples:
          - {labels: '{alertname="OstrakonOneCopy"}', value: 1}
  - name: a skipped fence, and a switchover between two scrapes, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_fences_total{volume="v",result="skipped"}', values: 0 1x120}
      - {series: 'ostrakon_fences_total{volume="v",result="failed"}', values: 0x120}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0x120}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0 0 1x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples: []
  - name: all hosts stopped, every 5 s
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0x120}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0x120}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 20s
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
  - name: a host that was stopped in maintenance, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x10}
      - {series: 'ostrakon_successors{volume="v",instance="a"}', values: 0x10}
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 0x10}
      - {series: 'ostrakon_maintenance{volume="v",instance="a"}', values: 0x10}
      - {series: 'ostrakon_maintenance{volume="v",instance="b"}', values: 1x10}
      - {series: 'ostrakon_connected{volume="v",instance="b"}', values: 0x10}
      - {series: 'ostrakon_stopped{volume="v",instance="b",file_name="ostrakon.prom"}', values: 1x10}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="/run/ostrakon.prom"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonNoSuccessor"}', value: 1}
          - {labels: '{alertname="OstrakonServiceDown"}', value: 1}
          - {labels: '{alertname="OstrakonDisconnected"}', value: 1}
  - name: a killed node beside a stopped one, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_stopped{instance="b",file_name="ostrakon-1.prom"}', values: 1x10}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="ostrakon-1.prom"}', values: 0x10}
      - {series: 'ostrakon_stopped{instance="b",file_name="ostrakon-2.prom"}', values: 0x10}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="ostrakon-2.prom"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OstrakonMetricsStale"}', value: 1}
  - name: a slow resync that stalls, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x10}
      - {series: 'ostrakon_copies{volume="v",instance="a"}', values: 2 1x10}
      - {series: 'ostrakon_swept_percent{volume="v",instance="a"}', values: 100 0 1x1 2x1 3x1 3x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 6m
        exp_samples: []
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="OstrakonOneCopy"}', value: 1}
  - name: a lost replica, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x10}
      - {series: 'ostrakon_copies{volume="v",instance="a"}', values: 2 1x10}
      - {series: 'ostrakon_swept_percent{volume="v",instance="a"}', values: 100 0x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 135s
        exp_samples:
          - {labels: '{alertname="OstrakonOneCopy"}', value: 1}
  - name: a skipped fence, and a switchover between two scrapes, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_fences_total{volume="v",result="skipped"}', values: 0 1x10}
      - {series: 'ostrakon_fences_total{volume="v",result="failed"}', values: 0x10}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0x10}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0 0 1x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 9m
        exp_samples: []
  - name: all hosts stopped, every 60 s
    interval: 60s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0x10}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0x10}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 130s
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
  - name: a leader that steps down, and is gone after one more scrape
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x12 0 stale}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100s
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
  - name: a restarted leader has a new rid, and its successor is scraped 45 s later
    interval: 15s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a",rid="1"}', values: 1 _ _ _ 1 _ _ _ stale}
      - {series: 'ostrakon_leads{volume="v",instance="a",rid="2"}', values: _ _ _ _ _ _ _ _ 0 _ _ _ 0}
      - {series: 'ostrakon_leads{volume="v",instance="b",rid="3"}', values: _ _ _ 0 _ _ _ 0 _ _ _ 1}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 4m
        exp_samples: []
  - name: a restarted leader has a new rid, and nobody takes over
    interval: 5s
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a",rid="1"}', values: 1x12 stale}
      - {series: 'ostrakon_leads{volume="v",instance="a",rid="2"}', values: _x13 0x9}
      - {series: 'ostrakon_leads{volume="v",instance="b",rid="3"}', values: 0x22}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80s
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
  - name: all hosts vanish, and one returns
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 1 stale _x5 1}
      - {series: 'ostrakon_leads{volume="v",instance="b"}', values: 0 0 stale}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 3m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="OstrakonHostsVanished"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
  - name: a stopped host vanishes, and returns with a new volume
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 0 0 0 stale}
      - {series: 'ostrakon_stopped{volume="v",instance="a",file_name="ostrakon.prom"}', values: 0 1 1 1 stale}
      - {series: 'ostrakon_leads{volume="w",instance="a"}', values: _x8 1}
      - {series: 'ostrakon_stopped{volume="w",instance="a",file_name="ostrakon.prom"}', values: _x8 0}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="OstrakonNoLeader"}', value: 1}
          - {labels: '{alertname="OstrakonHostsVanished"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
  - name: only a voter without the service remains
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="c"}', values: 0 0 1x5}
      - {series: 'ostrakon_service_ready{volume="v",instance="a"}', values: 1 1 stale}
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OstrakonServiceDown"}', value: 1}
  - name: hosts without a disk, beside their leader
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x5}
      - {series: 'ostrakon_service_info{volume="v",instance="a",service="web"}', values: 1x5}
      - {series: 'ostrakon_awaits_volume{instance="b",file_name="ostrakon.prom",service="web"}', values: 1x5}
      - {series: 'ostrakon_awaits_volume{instance="c",file_name="ostrakon.prom",service="web"}', values: 1x5}
      - {series: 'node_textfile_mtime_seconds{instance="b",file="ostrakon.prom"}', values: 0x5}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OstrakonDisconnected"}', value: 2}
  - name: hosts without a disk, beside the leader of another service
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x5}
      - {series: 'ostrakon_service_info{volume="v",instance="a",service="web"}', values: 1x5}
      - {series: 'ostrakon_awaits_volume{instance="b",file_name="ostrakon.prom",service="db"}', values: 1x5}
      - {series: 'ostrakon_awaits_volume{instance="c",file_name="ostrakon.prom",service="db"}', values: 1x5}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OstrakonDisconnected"}', value: 2}
          - {labels: '{alertname="OstrakonNoVolume"}', value: 1}
  - name: a leader that serves no clients
    interval: 1m
    input_series:
      - {series: 'ostrakon_leads{volume="v",instance="a"}', values: 1x5}
      - {series: 'ostrakon_outage{volume="v",instance="a"}', values: 0x5}
      - {series: 'ostrakon_outage{volume="v",instance="b"}', values: 0 1x4}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="OstrakonOutage"}', value: 1}
