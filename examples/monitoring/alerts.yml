# Alert rules for a Shoal cluster. Only the leader exports cluster metrics, so rules with a long
# "for" drop the instance label, which changes with the leader.
groups:
  - name: cluster
    rules:
      - alert: TargetDown
        expr: up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
      - alert: NodeDown
        expr: shoal_node_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} has stopped sending heartbeats.
      - alert: NoLeader
        expr: shoal_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Manager {{ $labels.node }} has no leader. Run "ctl status" there.
      - alert: SlowRaftCommits
        expr: histogram_quantile(0.99, rate(shoal_raft_commit_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Commits are slow on {{ $labels.node }}. Check the managers' disks and network.
      - alert: DiskNearlyFull
        expr: shoal_node_disk_available_bytes / shoal_node_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has {{ $value | humanizePercentage }} of its disk left.
      - alert: NodeCertificateExpiring
        expr: shoal_node_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has not renewed its certificate.
      - alert: LogLinesDropped
        expr: increase(shoal_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} lost log lines. Check the {{ $labels.driver }} collector.

  - name: services
    rules:
      - alert: ReplicasMissing
        expr: max by (service) (shoal_service_replicas_desired - shoal_service_replicas_running) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tasks are missing. Run "ctl service ps {{ $labels.service }}".
      - alert: FrequentRestarts
        expr: sum by (service) (increase(shoal_service_restarts_total[30m])) > 3
        labels: {severity: warning}
        annotations:
          summary: Tasks keep exiting. Run "ctl service logs {{ $labels.service }}".
      - alert: MemoryNearLimit
        expr: container_memory_working_set_bytes / (container_spec_memory_limit_bytes > 0) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Container {{ $labels.name }} uses over 90% of its memory limit.
      - alert: BackupTooOld
        expr: time() - max by (volume, node) (shoal_volume_backup_success_timestamp_seconds) > 26 * 3600
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} has no backup from the last day.

  - name: ingress
    rules:
      - alert: RouteErrors
        expr: >
          sum by (host, path) (rate(shoal_ingress_requests_total{code="5xx"}[5m]))
          / sum by (host, path) (rate(shoal_ingress_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Over 5% of the requests to {{ $labels.host }}{{ $labels.path }} fail.
      - alert: IngressCertificateExpiring
        expr: min by (host) (shoal_ingress_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.host }} expires soon. Run "ctl ingress ls".
