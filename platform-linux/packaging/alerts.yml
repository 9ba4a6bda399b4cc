# Alert rules for Prometheus. Add this file to rule_files: see docs/monitoring.md.
# Each runbook annotation is the path at which the Debian package installs that section of the manual.
# OstrakonMetricsStale needs node_exporter, and "ostrakon" in the name of each metrics-file.
# With a scrape and an evaluation every 5 s, a host failure raises its alert within 30 s.
# The rules work with scrape intervals of up to 60 s. OstrakonNoLeader and OstrakonOneCopy wait for
# a second scrape.
groups:
  - name: ostrakon
    rules:
      # The volumes that a host has reported in the last 24 hours, and none reports now. A metrics file that
      # has moved on to another volume, as after a restore, does not count.
      - record: volume:ostrakon_unreported:bool
        expr: >
          group by (volume) (
            last_over_time(ostrakon_leads[24h])
            unless on (instance, volume) (
              last_over_time(ostrakon_stopped[24h]) and on (instance, file_name) ostrakon_stopped{volume!=""}))
          unless on (volume) ostrakon_leads
      # The second part is for a voter without the service that outlives all hosts with it.
      - alert: OstrakonServiceDown
        expr: >
          (max by (volume) (ostrakon_service_ready) == 0
            or (group by (volume) (last_over_time(ostrakon_service_ready[24h]))
              and on (volume) ostrakon_leads unless on (volume) ostrakon_service_ready))
          unless max by (volume) (ostrakon_maintenance unless ostrakon_connected == 0) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The service is not ready on any host. Run `ostrakon status`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/service.md#the-service-does-not-start
      - alert: OstrakonOutage
        expr: >
          max by (volume) (ostrakon_outage) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A host leads, but its store, its application or all gateways refuse clients. Run `ostrakon status`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/store.md#the-leader-serves-no-clients
      - alert: OstrakonServiceUnhealthy
        expr: >
          max by (volume) (ostrakon_service_ready - ostrakon_service_healthy) == 1
          unless max by (volume) (ostrakon_maintenance unless ostrakon_connected == 0) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The service is failing its health checks. Run `ostrakon status`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/service.md#the-health-check-fails
      - alert: OstrakonNoSuccessor
        expr: >
          min by (volume) (ostrakon_successors and ostrakon_leads == 1) == 0
          unless max by (volume) (ostrakon_maintenance unless ostrakon_connected == 0) == 1
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: No standby can take over. Run `ostrakon status` for the reason.
          runbook: /usr/share/doc/ostrakon/docs/troubleshooting.md#status-says-degraded
      # A successor shows only in its next scrape. So this waits until each host was scraped 5 s after the
      # leader was last seen. It compares times, because a restarted host has new series, with a new rid.
      # The alert does not resolve if the hosts then lose the disk or vanish.
      - alert: OstrakonNoLeader
        expr: >
          (max by (volume) (ostrakon_leads) == 0
            unless min by (volume) (timestamp(ostrakon_leads))
              <= max_over_time(timestamp(max by (volume) (ostrakon_leads) == 1)[90s:1s]) + 5)
          or (volume:ostrakon_unreported:bool and on (volume) ALERTS{alertname="OstrakonNoLeader"}) * 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader. Run `ostrakon status`, and read the log of each host.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/no-leader.md
      - alert: OstrakonHostsVanished
        expr: >
          volume:ostrakon_unreported:bool
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No host reports this volume any more. Check the hosts, their shared disk and node_exporter.
          runbook: /usr/share/doc/ostrakon/docs/monitoring.md#missing-metrics
      # These hosts do not know their volume, so any leader may be theirs. In the second part, several hosts
      # of one service wait, and only other services run.
      - alert: OstrakonNoVolume
        expr: >
          (group by (service) (ostrakon_awaits_volume == 1) unless on () ostrakon_leads == 1)
          or (count by (service) (ostrakon_awaits_volume{service!=""} == 1) > 1
            unless on (service) ostrakon_service_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No host can start. Check the shared disk, and read the log of each host.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/lost-disk.md#the-disk-is-missing-at-boot
      - alert: OstrakonHostImpaired
        expr: >
          max by (volume, instance, part) (max_over_time(ostrakon_impaired{part!="room"}[1m])) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: A component of this host is impaired. See the `impaired` event for the cause and fix.
          runbook: /usr/share/doc/ostrakon/docs/troubleshooting.md#a-component-is-impaired
      - alert: OstrakonHostUnfit
        expr: >
          max by (volume, instance) (ostrakon_unfit) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: This host is unable to take over. Run `ostrakon check` there.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/no-leader.md#a-host-is-unfit
      - alert: OstrakonStoreNearlyFull
        expr: >
          max by (volume) (ostrakon_impaired{part="room"}) == 1
          unless max by (volume) (ostrakon_store_full) == 1
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: The store is 80% full. Delete keys, or run `ostrakon grow`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/store.md#the-store-is-full
      - alert: OstrakonStoreFull
        expr: >
          max by (volume) (ostrakon_store_full) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: The store is full and rejects writes. Delete keys, or run `ostrakon grow`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/store.md#the-store-is-full
      - alert: OstrakonLongMaintenance
        expr: >
          max by (volume) (ostrakon_maintenance) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: The service is still in maintenance, so no host would take over.
          runbook: /usr/share/doc/ostrakon/docs/operations.md#maintenance-mode
      - alert: OstrakonFenceFails
        expr: >
          sum by (volume) (increase(ostrakon_fences_total{result="failed"}[10m])) > 0
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: Fencing has failed. See the `fence_report` event in the log.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/no-leader.md#a-fence-fails
      - alert: OstrakonDisconnected
        expr: >
          max by (volume, instance) (ostrakon_connected) == 0
          or max by (instance, file_name) (ostrakon_awaits_volume) == 1
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: This host cannot reach a leader, or ostrakon was stopped there.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/no-leader.md#a-host-is-missing
      - alert: OstrakonMetricsStale
        expr: >
          label_replace(
            time() - node_textfile_mtime_seconds{file=~".*ostrakon.*"} > 120,
            "file_name", "$1", "file", "(?:.*/)?(.*)")
          unless on (instance, file_name) (ostrakon_stopped == 1 or ostrakon_awaits_volume == 1)
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: ostrakon was killed or hangs on this host, and its metrics are out of date.
          runbook: /usr/share/doc/ostrakon/docs/monitoring.md#stale-metrics
      - alert: OstrakonStoreDamaged
        expr: >
          max by (volume) (ostrakon_store_damaged) == 1
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: The store has a corrupt block. Run `ostrakon kv verify` to see which data is affected.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/store.md#a-block-is-corrupt
      - alert: OstrakonOneCopy
        expr: >
          min by (volume) (
            ostrakon_copies and ostrakon_leads == 1 and idelta(ostrakon_copies[3m]) == 0
            unless (ostrakon_swept_percent > 0 and changes(ostrakon_swept_percent[3m]) > 0)) == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: Only one replica is up to date, and no resync is making progress. Run `ostrakon status`.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/replicas.md#only-one-replica-is-up-to-date
      - alert: OstrakonCopyHealed
        expr: >
          max by (volume) (delta(ostrakon_healed_blocks[1h])) > 0
          or max by (volume) (ostrakon_healed_blocks unless ostrakon_healed_blocks offset 1h) > 0
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: A corrupt block was repaired from the other replica. Check the disks of both hosts.
          runbook: /usr/share/doc/ostrakon/docs/runbooks/replicas.md#a-block-was-repaired-from-the-other-replica
