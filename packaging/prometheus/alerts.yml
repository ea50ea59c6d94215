# Alert rules for Overlay. docs/operate/monitoring.md explains them, and tests/test_alerts.py tests them.
#
# Scrape all nodes of a cluster in one job whose name starts with "overlay". Every node reports its own view of the
# cluster.
groups:
  - name: overlay
    rules:
      - alert: OverlayNoLeader
        expr: count by (job) (up{job=~"overlay.*"}) unless on (job) overlay_is_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No node of {{ $labels.job }} reports that it is the Leader.
          description: Run `overlay status`. If it shows a Leader, check that Prometheus can scrape that node.

      # The problems that also decide the health check. The gauge supplies the label `severity`.
      - alert: OverlayProblem
        expr: max by (job, kind, severity) (overlay_problems) > 0
        # Leaves time for a restart.
        for: 5m
        annotations:
          summary: "{{ $labels.job }} has a problem of the kind {{ $labels.kind }}."
          description: Run `overlay doctor`, which describes it and gives the remedy.

      # A large import causes much debt, so the rule asks only whether the debt falls.
      - alert: OverlayCompactionStalled
        expr: |
          max by (job, table) (
            (overlay_table_compaction_debt > 0 unless delta(overlay_table_compaction_debt[10m]) < 0)
            and on (job, instance) overlay_is_leader == 1
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.table }} in {{ $labels.job }} are not being compacted."
          description: Compaction needs all replicas and free disk space. Run `overlay doctor`, and see the Leader's log.

      # The minimum count keeps a single query from raising the following alerts on a quiet cluster.
      - alert: OverlayQueriesFailing
        expr: |
          (sum by (job) (increase(overlay_queries_total{outcome=~"failed|timed_out"}[10m])) >= 3)
            / sum by (job) (increase(overlay_queries_total[10m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the queries in {{ $labels.job }} fail or time out."
          description: The table system.queries and the query log contain the errors.

      - alert: OverlayOverloaded
        expr: |
          (sum by (job) (increase(overlay_queries_total{outcome="rejected"}[10m])) >= 3)
            / sum by (job) (increase(overlay_queries_total[10m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the queries in {{ $labels.job }} are rejected."
          description: Run `overlay inspect queue` to see which team causes the load.

      # Most devices neither repeat a write nor show its error, so nothing else reveals the loss.
      - alert: OverlayLinesRejected
        expr: sum by (job) (increase(overlay_lines_rejected_total[10m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has rejected about {{ $value | humanize }} lines of line protocol in 10 minutes."
          description: The responses list the lines and the reasons. Read the client's log, or send its lines with curl.

      # The tail is normally written to partitions within an hour.
      - alert: OverlayTailOld
        expr: max by (job) (overlay_tail_age_seconds) > 4800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Logged rows in {{ $labels.job }} have waited {{ $value | humanizeDuration }} to be written to partitions.
          description: Read the Leader's log, and run `overlay doctor`.

      - alert: OverlayTailLarge
        expr: max by (job) (overlay_tail_bytes) > 128 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Logged rows in {{ $labels.job }} use {{ $value | humanize1024 }}B of memory.
          description: Rows arrive faster than they are written to partitions. Read the Leader's log, and run `overlay doctor`.
