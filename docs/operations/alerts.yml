# Alert rules for Prometheus; see monitoring.md.
groups:
  - name: trousseau
    rules:
      - alert: TrousseauNodeDown
        expr: up{job="trousseau"} < 1
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not answer, or cannot verify the key"}
      - alert: TrousseauOffline
        expr: trousseau_offline > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} reports an outage ({{ $labels.kind }}); see `trousseau status`"}
      - alert: TrousseauDataAtRisk
        expr: trousseau_findings{level=~"at risk|out of reach"} > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has data that is {{ $labels.level }}; see `trousseau status`"}
      - alert: TrousseauDegraded
        expr: trousseau_findings{level="degraded"} > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} is degraded; see `trousseau status`"}
      - alert: TrousseauDiskFills
        expr: trousseau_disk_free_bytes / trousseau_disk_capacity_bytes < 0.1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has less than a tenth of its disk left"}
      - alert: TrousseauDiskFailed
        expr: trousseau_disks_failed > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has lost a disk; see `trousseau disk list`"}
      - alert: TrousseauInodesRunOut
        expr: trousseau_disk_free_inodes / trousseau_disk_inodes < 0.1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has less than a tenth of its inodes left"}
      - alert: TrousseauDriveUnhealthy
        expr: trousseau_drive_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has a drive that is failing, worn or too hot; see `trousseau status`"}
      - alert: TrousseauRequestsFail
        expr: sum by (instance) (rate(trousseau_requests_total{status=~"5.."}[10m])) / sum by (instance) (rate(trousseau_requests_total[10m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} fails more than 5 % of its requests; see `trousseau logs --requests`"}
      - alert: TrousseauServiceRestarts
        expr: increase(trousseau_restarts_total[1h]) > 3
        for: 0m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} restarts {{ $labels.of }} again and again; see `trousseau service list`"}
      - alert: TrousseauSystemCallDenied
        expr: increase(trousseau_denied_system_calls_total[1h]) > 0
        for: 0m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has denied a system call of {{ $labels.of }}; see `trousseau service list`"}
