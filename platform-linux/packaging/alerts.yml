# Alert rules for Prometheus. Add this file to rule_files.
# OstrakonMetricsStale needs node_exporter, and "ostrakon" in the name of each metrics-file.
# With a scrape and an evaluation every 5 s, a fault of a host raises its alert within 30 s.
groups:
  - name: ostrakon
    rules:
      - alert: OstrakonServiceDown
        expr: >
          max by (volume) (ostrakon_service_ready) == 0
          unless max by (volume) (ostrakon_maintenance) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The service is ready on no host. Run `ostrakon status`.
      - alert: OstrakonServiceUnhealthy
        expr: >
          max by (volume) (ostrakon_service_ready - ostrakon_service_healthy) == 1
          unless max by (volume) (ostrakon_maintenance) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The service fails its checks. Run `ostrakon status`.
      - alert: OstrakonNoSuccessor
        expr: >
          min by (volume) (ostrakon_successors and ostrakon_leads == 1) == 0
          unless max by (volume) (ostrakon_maintenance) == 1
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: No host could take over. `ostrakon status` says why.
      - alert: OstrakonNoLeader
        expr: >
          max by (volume) (ostrakon_leads) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: No host leads. Run `ostrakon status`, and read the log of each host.
      - alert: OstrakonHostImpaired
        expr: >
          max by (volume, instance, part) (max_over_time(ostrakon_impaired{part!="room"}[1m])) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: A part of this host does not work. The event `impaired` has cause and remedy.
      - alert: OstrakonHostUnfit
        expr: >
          max by (volume, instance) (ostrakon_unfit) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: This host could not take over. Run `ostrakon check` there.
      - alert: OstrakonStoreNearlyFull
        expr: >
          max by (volume) (ostrakon_impaired{part="room"}) == 1
          unless max by (volume) (ostrakon_store_full) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: The store is 80% full. Delete keys and compact, or run `ostrakon grow`.
      - alert: OstrakonStoreFull
        expr: >
          max by (volume) (ostrakon_store_full) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: The store refuses puts. Delete keys and compact, or run `ostrakon grow`.
      - alert: OstrakonLongMaintenance
        expr: >
          max by (volume) (ostrakon_maintenance) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: The service is still in maintenance, so no host would take over.
      - alert: OstrakonFenceFails
        expr: >
          sum by (volume) (increase(ostrakon_fences_total{result="failed"}[10m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: A fence has failed. Look for the event fence_report.
      - alert: OstrakonDisconnected
        expr: >
          max by (volume, instance) (ostrakon_connected) == 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: This host reaches no server, or ostrakon was stopped there.
      - alert: OstrakonMetricsStale
        expr: >
          time() - node_textfile_mtime_seconds{file=~".*ostrakon.*"} > 120
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: ostrakon was killed or hangs on this host, and its metrics are out of date.
      - alert: OstrakonStoreDamaged
        expr: >
          max by (volume) (ostrakon_store_damaged) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: A block of the store is damaged. `ostrakon kv verify` says what that costs.
      - alert: OstrakonOneCopy
        expr: >
          min by (volume) (ostrakon_copies and ostrakon_leads == 1) == 1
          unless max by (volume) (delta(ostrakon_swept_percent[30s])) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The store has one copy, and no sweep makes the second. `ostrakon status` says why.
      - alert: OstrakonCopyHealed
        expr: >
          max by (volume) (delta(ostrakon_healed_blocks[1h])) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: A damaged block was replaced from the other copy. Check the disks of both hosts.
