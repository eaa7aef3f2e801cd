# Alert rules for Prometheus: `rule_files: [alerts.yaml]`, with a scrape job called `proffer` (docs/reference/metrics.md).
# Each alert has a section in docs/operations/runbooks.md, and a test case in tests/external/alerts.test.yaml (`ops/test-long alerts`).
groups:
  - name: proffer
    rules:
      - alert: ProfferNodeDown
        expr: up{job="proffer"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook: docs/operations/runbooks.md#proffernodedown

      - alert: ProfferNotReady
        expr: proffer_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, and cannot decide everything"
          runbook: docs/operations/runbooks.md#proffernotready

      # A node that was cut off knows no leader of anything: it counts when all say so.
      - alert: ProfferShardUnled
        expr: min(proffer_groups_leaderless) > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} groups have no leader: their customers get no decisions"
          runbook: docs/operations/runbooks.md#proffershardunled

      - alert: ProfferNoSpareNode
        expr: max(proffer_spare_nodes) == 0 and max(proffer_members) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the next node that is lost stops a part of the cluster"
          runbook: docs/operations/runbooks.md#proffernosparenode

      - alert: ProfferPeerLost
        expr: proffer_peer_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $labels.node }}"
          runbook: docs/operations/runbooks.md#profferpeerlost

      - alert: ProfferLeadersUnsteady
        expr: max by (shard) (changes(proffer_raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.shard }} has changed its leader {{ $value }} times in 15 minutes"
          runbook: docs/operations/runbooks.md#profferleadersunsteady

      # What was in the log five minutes ago is not applied here yet.
      - alert: ProfferReplicaBehind
        expr: max by (shard) (proffer_raft_last_index offset 5m) - on (shard) group_right () proffer_raft_applied_index > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} entries of group {{ $labels.shard }}"
          runbook: docs/operations/runbooks.md#profferreplicabehind

      - alert: ProfferNoCatalogLease
        expr: proffer_catalog_lease == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} decides nothing: it holds no catalog lease"
          runbook: docs/operations/runbooks.md#proffernocataloglease

      - alert: ProfferCatalogBehind
        expr: proffer_catalog_revision < scalar(max(proffer_catalog_revision offset 1m))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} decides by a catalog that is older than a minute"
          runbook: docs/operations/runbooks.md#proffercatalogbehind

      - alert: ProfferCatalogBroken
        expr: proffer_catalog_broken_tenants > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} tenants are decided for by an older catalog on {{ $labels.instance }}"
          runbook: docs/operations/runbooks.md#proffercatalogbroken

      # It stays until the node restarts: a violation is not over when it is no longer counted.
      - alert: ProfferInvariantViolated
        expr: proffer_invariant_violations_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found the {{ $labels.invariant }} invariant violated"
          runbook: docs/operations/runbooks.md#profferinvariantviolated

      - alert: ProfferDiskLow
        expr: proffer_disk_free_bytes < 2^30 or predict_linear(proffer_disk_free_bytes[1h], 4 * 3600) < 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} has less than 1 GiB free, or will be full within four hours"
          runbook: docs/operations/runbooks.md#profferdisklow

      - alert: ProfferDiskFull
        expr: proffer_log_disk_full == 1
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can write nothing: its disk is full"
          runbook: docs/operations/runbooks.md#profferdiskfull

      - alert: ProfferClockWrong
        expr: abs(proffer_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} off cluster time"
          runbook: docs/operations/runbooks.md#profferclockwrong

      - alert: ProfferCertificateExpiring
        expr: proffer_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} for {{ $labels.listener }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/operations/runbooks.md#proffercertificateexpiring

      # A restart resets a node's gauge, so the rule looks back.
      - alert: ProfferBackupOld
        expr: time() - max(max_over_time(proffer_backup_timestamp_seconds[26h])) > 26 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "no backup was taken in the last 26 hours"
          runbook: docs/operations/runbooks.md#profferbackupold

      - alert: ProfferLogSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(proffer_log_sync_seconds_bucket[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one in a hundred syncs of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          runbook: docs/operations/runbooks.md#profferlogslow

      - alert: ProfferShedding
        expr: sum by (instance, queue) (rate(proffer_shed_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} calls a second: too many wait for {{ $labels.queue }}"
          runbook: docs/operations/runbooks.md#proffershedding

      - alert: ProfferConnectionsRefused
        expr: increase(proffer_http_connections_refused_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no place for some connections"
          runbook: docs/operations/runbooks.md#profferconnectionsrefused

      - alert: ProfferErrors
        expr: sum(rate(proffer_http_responses_total{code=~"5.."}[5m])) / sum(rate(proffer_http_responses_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests fail"
          runbook: docs/operations/runbooks.md#proffererrors

      - alert: ProfferPanic
        expr: increase(proffer_http_panics_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a request made {{ $labels.instance }} panic"
          runbook: docs/operations/runbooks.md#profferpanic

      - alert: ProfferDecisionsSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(proffer_http_request_seconds_bucket{route="/api/v1/recommend"}[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one in a hundred recommendations takes {{ $value | humanizeDuration }}"
          runbook: docs/operations/runbooks.md#profferdecisionsslow

      - alert: ProfferTableFilling
        expr: max by (tenant, table) (proffer_table_used{table!~"traces|visitors|visitorBytes"} / proffer_table_limit) > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its {{ $labels.table }}"
          runbook: docs/operations/runbooks.md#proffertablefilling

      - alert: ProfferVisitorsEvicted
        expr: sum(rate(proffer_visitors_evicted_total[10m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} visitors a second are evicted before their idle time is over"
          runbook: docs/operations/runbooks.md#proffervisitorsevicted

      - alert: ProfferVisitorOptOutsFull
        expr: max by (tenant) (proffer_table_used{table="visitorOptOuts"} / proffer_table_limit) >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.tenant }} stores no new opt-outs of visitors"
          runbook: docs/operations/runbooks.md#proffervisitoroptoutsfull

      - alert: ProfferMemoryFilling
        expr: proffer_memory_bytes / proffer_memory_limit_bytes > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          runbook: docs/operations/runbooks.md#proffermemoryfilling

      - alert: ProfferWorkBudgetExceeded
        expr: rate(proffer_work_budget_exceeded_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.rule }} of {{ $labels.tenant }} takes too much work: calls are refused"
          runbook: docs/operations/runbooks.md#profferworkbudgetexceeded

      - alert: ProfferConnectionsFilling
        expr: proffer_http_connections / proffer_http_connections_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connections"
          runbook: docs/operations/runbooks.md#profferconnectionsfilling

      - alert: ProfferBudgetEndsEarly
        expr: proffer_paced_budgets{state="ends_early"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} paced budgets end hours before their time"
          runbook: docs/operations/runbooks.md#profferbudgetendsearly

      - alert: ProfferBudgetStaysUnused
        expr: proffer_paced_budgets{state="stays_unused"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} paced budgets will stay partly unused"
          runbook: docs/operations/runbooks.md#profferbudgetstaysunused

      - alert: ProfferChangeSetNotPublished
        expr: max by (tenant, state) (proffer_change_sets) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} scheduled change sets of {{ $labels.tenant }} are {{ $labels.state }}"
          runbook: docs/operations/runbooks.md#profferchangesetnotpublished

      - alert: ProfferOptOutsLost
        expr: increase(proffer_site_opt_outs_total{result="lost"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not store opt-outs that pages sent"
          runbook: docs/operations/runbooks.md#profferoptoutslost
      - alert: ProfferSitesDegraded
        expr: sum by (degraded) (rate(proffer_site_decisions_total{degraded!~"none|bot|site_share"}[5m])) / scalar(sum(rate(proffer_site_decisions_total[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the pages' decisions get less than they could: {{ $labels.degraded }}"
          runbook: docs/operations/runbooks.md#proffersitesdegraded
