# Test cases for ops/alerts.yaml. `ops/test-long alerts` runs them with `promtool test rules`.
rule_files: [../../ops/alerts.yaml]

tests:
  - name: a scrape fails for a minute
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="proffer"}', values: 1x4 0x9}
      - {series: 'up{instance="b", job="other"}', values: 0x14}
    alert_rule_test:
      - {alertname: ProfferNodeDown, eval_time: 4m}
      - alertname: ProfferNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: proffer}
            exp_annotations:
              summary: "a does not answer"
              runbook: docs/operations/runbooks.md#proffernodedown

  - name: a short gap is no alert
    interval: 1m
    input_series:
      - {series: 'proffer_ready{instance="a"}', values: 1 0 1 1 1 0x9}
    alert_rule_test:
      - {alertname: ProfferNotReady, eval_time: 2m}
      - alertname: ProfferNotReady
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a runs, and cannot decide everything"
              runbook: docs/operations/runbooks.md#proffernotready

  - name: only a group that no node knows a leader of
    interval: 1m
    input_series:
      - {series: 'proffer_groups_leaderless{instance="a"}', values: 17x9}
      - {series: 'proffer_groups_leaderless{instance="b"}', values: 0x4 2x4}
    alert_rule_test:
      - {alertname: ProfferShardUnled, eval_time: 4m}
      - alertname: ProfferShardUnled
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "2 groups have no leader: their customers get no decisions"
              runbook: docs/operations/runbooks.md#proffershardunled

  - name: one of three nodes is down and exports nothing
    interval: 1m
    input_series:
      - {series: 'proffer_spare_nodes{instance="a"}', values: 1x4 0x20}
      - {series: 'proffer_members{instance="a"}', values: 3x25}
      - {series: 'proffer_ready{instance="a"}', values: 1x25}
      - {series: 'proffer_ready{instance="b"}', values: 1x25}
      - {series: 'proffer_ready{instance="c"}', values: 1x4 stale}
    alert_rule_test:
      - {alertname: ProfferNoSpareNode, eval_time: 10m}
      - alertname: ProfferNoSpareNode
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "the next node that is lost stops a part of the cluster"
              runbook: docs/operations/runbooks.md#proffernosparenode

  - name: a single node never has a spare
    interval: 1m
    input_series:
      - {series: 'proffer_spare_nodes{instance="a"}', values: 0x25}
      - {series: 'proffer_members{instance="a"}', values: 1x25}
    alert_rule_test:
      - {alertname: ProfferNoSpareNode, eval_time: 20m}

  - name: a link is down for five minutes
    interval: 1m
    input_series:
      - {series: 'proffer_peer_up{instance="a", node="n2"}', values: 1 0x9}
    alert_rule_test:
      - {alertname: ProfferPeerLost, eval_time: 4m}
      - alertname: ProfferPeerLost
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, node: n2}
            exp_annotations:
              summary: "a has no connection to n2"
              runbook: docs/operations/runbooks.md#profferpeerlost

  - name: an election every minute
    interval: 1m
    input_series:
      - {series: 'proffer_raft_term{instance="a", shard="3"}', values: 1+1x10}
    alert_rule_test:
      - {alertname: ProfferLeadersUnsteady, eval_time: 3m}
      - alertname: ProfferLeadersUnsteady
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, shard: "3"}
            exp_annotations:
              summary: "group 3 has changed its leader 7 times in 15 minutes"
              runbook: docs/operations/runbooks.md#profferleadersunsteady

  - name: one replica stops applying
    interval: 1m
    input_series:
      - {series: 'proffer_raft_last_index{instance="a", shard="3"}', values: 0+100x30}
      - {series: 'proffer_raft_applied_index{instance="a", shard="3"}', values: 0+100x30}
      - {series: 'proffer_raft_applied_index{instance="b", shard="3"}', values: 0+100x4 400x25}
    alert_rule_test:
      - {alertname: ProfferReplicaBehind, eval_time: 9m}
      - alertname: ProfferReplicaBehind
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, shard: "3"}
            exp_annotations:
              summary: "b lacks 1100 entries of group 3"
              runbook: docs/operations/runbooks.md#profferreplicabehind

  - name: a lease runs out
    interval: 1m
    input_series:
      - {series: 'proffer_catalog_lease{instance="a"}', values: 1 1 0x5}
    alert_rule_test:
      - {alertname: ProfferNoCatalogLease, eval_time: 1m}
      - alertname: ProfferNoCatalogLease
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a decides nothing: it holds no catalog lease"
              runbook: docs/operations/runbooks.md#proffernocataloglease

  - name: one node misses a revision
    interval: 1m
    input_series:
      - {series: 'proffer_catalog_revision{instance="a"}', values: 5 5 6x9}
      - {series: 'proffer_catalog_revision{instance="b"}', values: 5x11}
    alert_rule_test:
      - {alertname: ProfferCatalogBehind, eval_time: 2m}
      - alertname: ProfferCatalogBehind
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: b}
            exp_annotations:
              summary: "b decides by a catalog that is older than a minute"
              runbook: docs/operations/runbooks.md#proffercatalogbehind

  - name: a catalog does not compile
    interval: 1m
    input_series:
      - {series: 'proffer_catalog_broken_tenants{instance="a"}', values: 0 0 2x5}
    alert_rule_test:
      - {alertname: ProfferCatalogBroken, eval_time: 1m}
      - alertname: ProfferCatalogBroken
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "2 tenants are decided for by an older catalog on a"
              runbook: docs/operations/runbooks.md#proffercatalogbroken

  - name: one violation is enough, and stays
    interval: 1m
    input_series:
      - {series: 'proffer_invariant_violations_total{instance="a", invariant="escrow"}', values: 0 0 1x60}
    alert_rule_test:
      - {alertname: ProfferInvariantViolated, eval_time: 1m}
      - alertname: ProfferInvariantViolated
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, invariant: escrow}
            exp_annotations:
              summary: "a has found the escrow invariant violated"
              runbook: docs/operations/runbooks.md#profferinvariantviolated

  - name: a steady disk with little room
    interval: 1m
    input_series:
      - {series: 'proffer_disk_free_bytes{instance="a"}', values: 1100000000x70 1070000000x30}
    alert_rule_test:
      - {alertname: ProfferDiskLow, eval_time: 70m}
      - alertname: ProfferDiskLow
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "the disk of a has less than 1 GiB free, or will be full within four hours"
              runbook: docs/operations/runbooks.md#profferdisklow

  - name: a large disk that fills quickly
    interval: 1m
    input_series:
      - {series: 'proffer_disk_free_bytes{instance="a"}', values: 100000000000x70 99000000000-1000000000x60}
    alert_rule_test:
      - {alertname: ProfferDiskLow, eval_time: 70m}
      - alertname: ProfferDiskLow
        eval_time: 130m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "the disk of a has less than 1 GiB free, or will be full within four hours"
              runbook: docs/operations/runbooks.md#profferdisklow

  - name: a write finds the disk full
    interval: 1m
    input_series:
      - {series: 'proffer_log_disk_full{instance="a"}', values: 0 0 1x5}
    alert_rule_test:
      - {alertname: ProfferDiskFull, eval_time: 1m}
      - alertname: ProfferDiskFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a can write nothing: its disk is full"
              runbook: docs/operations/runbooks.md#profferdiskfull

  - name: a clock falls two days behind
    interval: 1m
    input_series:
      - {series: 'proffer_clock_offset_seconds{instance="a"}', values: 0.2x9 -172800x9}
    alert_rule_test:
      - {alertname: ProfferClockWrong, eval_time: 9m}
      - alertname: ProfferClockWrong
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "the clock of a is 2d 0h 0m 0s off cluster time"
              runbook: docs/operations/runbooks.md#profferclockwrong

  - name: the last 14 days begin
    interval: 1m
    input_series:
      - {series: 'proffer_certificate_expiry_timestamp_seconds{instance="a", listener="peers"}', values: 1210200x30}
    alert_rule_test:
      - {alertname: ProfferCertificateExpiring, eval_time: 9m}
      - alertname: ProfferCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, listener: peers}
            exp_annotations:
              summary: "the certificate of a for peers expires in 13d 23h 50m 0s"
              runbook: docs/operations/runbooks.md#proffercertificateexpiring

  - name: a restart does not forget the backup, but a missed day fires
    interval: 1m
    input_series:
      - {series: 'proffer_backup_timestamp_seconds{instance="a"}', values: 0x119 7200x60 0x1800}
    alert_rule_test:
      - {alertname: ProfferBackupOld, eval_time: 27h}
      - alertname: ProfferBackupOld
        eval_time: 30h
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "no backup was taken in the last 26 hours"
              runbook: docs/operations/runbooks.md#profferbackupold

  - name: syncs take over 100 ms
    interval: 1m
    input_series:
      - {series: 'proffer_log_sync_seconds_bucket{instance="a", le="0.01"}', values: 0+100x10 1000x20}
      - {series: 'proffer_log_sync_seconds_bucket{instance="a", le="0.1"}', values: 0+100x10 1000x20}
      - {series: 'proffer_log_sync_seconds_bucket{instance="a", le="0.2"}', values: 0+100x30}
      - {series: 'proffer_log_sync_seconds_bucket{instance="a", le="+Inf"}', values: 0+100x30}
    alert_rule_test:
      - {alertname: ProfferLogSlow, eval_time: 12m}
      - alertname: ProfferLogSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "one in a hundred syncs of a takes 199ms"
              runbook: docs/operations/runbooks.md#profferlogslow

  - name: two calls a second are refused
    interval: 1m
    input_series:
      - {series: 'proffer_shed_total{instance="a", queue="shards"}', values: 0+6x10 180+120x20}
    alert_rule_test:
      - {alertname: ProfferShedding, eval_time: 10m}
      - alertname: ProfferShedding
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, queue: shards}
            exp_annotations:
              summary: "a refuses 2 calls a second: too many wait for shards"
              runbook: docs/operations/runbooks.md#proffershedding

  - name: refusals go on
    interval: 1m
    input_series:
      - {series: 'proffer_http_connections_refused_total{instance="a"}', values: 7x9 8+1x15}
    alert_rule_test:
      - {alertname: ProfferConnectionsRefused, eval_time: 9m}
      - alertname: ProfferConnectionsRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a has no place for some connections"
              runbook: docs/operations/runbooks.md#profferconnectionsrefused

  - name: 5xx answers count, and 4xx answers do not
    interval: 1m
    input_series:
      - {series: 'proffer_http_responses_total{instance="a", code="400"}', values: 0+90x30}
      - {series: 'proffer_http_responses_total{instance="a", code="503"}', values: 0x9 10+10x20}
    alert_rule_test:
      - {alertname: ProfferErrors, eval_time: 9m}
      - alertname: ProfferErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "10% of all requests fail"
              runbook: docs/operations/runbooks.md#proffererrors

  - name: a handler panics once
    interval: 1m
    input_series:
      - {series: 'proffer_http_panics_total{instance="a"}', values: 0x4 1x9}
    alert_rule_test:
      - {alertname: ProfferPanic, eval_time: 4m}
      - alertname: ProfferPanic
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a request made a panic"
              runbook: docs/operations/runbooks.md#profferpanic

  - name: decisions take over 100 ms
    interval: 1m
    input_series:
      - {series: 'proffer_http_request_seconds_bucket{instance="a", route="/api/v1/recommend", le="0.01"}', values: 0+100x10 1000x20}
      - {series: 'proffer_http_request_seconds_bucket{instance="a", route="/api/v1/recommend", le="0.1"}', values: 0+100x10 1000x20}
      - {series: 'proffer_http_request_seconds_bucket{instance="a", route="/api/v1/recommend", le="0.2"}', values: 0+100x30}
      - {series: 'proffer_http_request_seconds_bucket{instance="a", route="/api/v1/recommend", le="+Inf"}', values: 0+100x30}
    alert_rule_test:
      - {alertname: ProfferDecisionsSlow, eval_time: 12m}
      - alertname: ProfferDecisionsSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "one in a hundred recommendations takes 199ms"
              runbook: docs/operations/runbooks.md#profferdecisionsslow

  - name: the alert comes before pages stop at 75 %, and tables that evict may be full
    interval: 1m
    input_series:
      - {series: 'proffer_table_used{instance="a", tenant="t", table="profiles"}', values: 60x9 72x9}
      - {series: 'proffer_table_limit{instance="a", tenant="t", table="profiles"}', values: 100x19}
      - {series: 'proffer_table_used{instance="a", tenant="t", table="traces"}', values: 100x19}
      - {series: 'proffer_table_limit{instance="a", tenant="t", table="traces"}', values: 100x19}
      - {series: 'proffer_table_used{instance="a", tenant="t", table="visitors"}', values: 100x19}
      - {series: 'proffer_table_limit{instance="a", tenant="t", table="visitors"}', values: 100x19}
      - {series: 'proffer_table_used{instance="a", tenant="t", table="visitorBytes"}', values: 100x19}
      - {series: 'proffer_table_limit{instance="a", tenant="t", table="visitorBytes"}', values: 100x19}
    alert_rule_test:
      - {alertname: ProfferTableFilling, eval_time: 9m}
      - alertname: ProfferTableFilling
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: t, table: profiles}
            exp_annotations:
              summary: "t uses 72% of its profiles"
              runbook: docs/operations/runbooks.md#proffertablefilling

  - name: evictions go on for an hour
    interval: 1m
    input_series:
      - {series: 'proffer_visitors_evicted_total{instance="a"}', values: 0+120x90}
    alert_rule_test:
      - {alertname: ProfferVisitorsEvicted, eval_time: 50m}
      - alertname: ProfferVisitorsEvicted
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "2 visitors a second are evicted before their idle time is over"
              runbook: docs/operations/runbooks.md#proffervisitorsevicted

  - name: the last place is taken
    interval: 1m
    input_series:
      - {series: 'proffer_table_used{instance="a", tenant="t", table="visitorOptOuts"}', values: 99x9 100x9}
      - {series: 'proffer_table_limit{instance="a", tenant="t", table="visitorOptOuts"}', values: 100x19}
    alert_rule_test:
      - {alertname: ProfferVisitorOptOutsFull, eval_time: 9m}
      - alertname: ProfferVisitorOptOutsFull
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: t}
            exp_annotations:
              summary: "t stores no new opt-outs of visitors"
              runbook: docs/operations/runbooks.md#proffervisitoroptoutsfull

  - name: memory passes 70 %
    interval: 1m
    input_series:
      - {series: 'proffer_memory_bytes{instance="a"}', values: 60x9 90x9}
      - {series: 'proffer_memory_limit_bytes{instance="a"}', values: 100x19}
    alert_rule_test:
      - {alertname: ProfferMemoryFilling, eval_time: 9m}
      - alertname: ProfferMemoryFilling
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a uses 90% of its memory"
              runbook: docs/operations/runbooks.md#proffermemoryfilling

  - name: a rule keeps exceeding its budget
    interval: 1m
    input_series:
      - {series: 'proffer_work_budget_exceeded_total{instance="a", tenant="t", rule="r"}', values: 3x9 4+1x9}
    alert_rule_test:
      - {alertname: ProfferWorkBudgetExceeded, eval_time: 9m}
      - alertname: ProfferWorkBudgetExceeded
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, tenant: t, rule: r}
            exp_annotations:
              summary: "r of t takes too much work: calls are refused"
              runbook: docs/operations/runbooks.md#profferworkbudgetexceeded

  - name: connections pass 80 %
    interval: 1m
    input_series:
      - {series: 'proffer_http_connections{instance="a"}', values: 70x9 90x9}
      - {series: 'proffer_http_connections_limit{instance="a"}', values: 100x19}
    alert_rule_test:
      - {alertname: ProfferConnectionsFilling, eval_time: 9m}
      - alertname: ProfferConnectionsFilling
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a uses 90% of its connections"
              runbook: docs/operations/runbooks.md#profferconnectionsfilling

  - name: a budget runs ahead of its plan
    interval: 1m
    input_series:
      - {series: 'proffer_paced_budgets{instance="a", state="ends_early"}', values: 0 2x30}
      - {series: 'proffer_paced_budgets{instance="a", state="on_plan"}', values: 9x31}
    alert_rule_test:
      - {alertname: ProfferBudgetEndsEarly, eval_time: 10m}
      - alertname: ProfferBudgetEndsEarly
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, state: ends_early}
            exp_annotations:
              summary: "2 paced budgets end hours before their time"
              runbook: docs/operations/runbooks.md#profferbudgetendsearly

  - name: a budget lags its plan
    interval: 1m
    input_series:
      - {series: 'proffer_paced_budgets{instance="a", state="stays_unused"}', values: 0 2x40}
    alert_rule_test:
      - {alertname: ProfferBudgetStaysUnused, eval_time: 20m}
      - alertname: ProfferBudgetStaysUnused
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, state: stays_unused}
            exp_annotations:
              summary: "2 paced budgets will stay partly unused"
              runbook: docs/operations/runbooks.md#profferbudgetstaysunused

  - name: suspended change sets raise one alert for all nodes, until they are resolved
    interval: 1m
    input_series:
      - {series: 'proffer_change_sets{instance="a", tenant="shop", state="suspended"}', values: 0 0 2x4 0x4}
      - {series: 'proffer_change_sets{instance="b", tenant="shop", state="suspended"}', values: 0 0 2x4 0x4}
      - {series: 'proffer_change_sets{instance="a", tenant="shop", state="overdue"}', values: 0x11}
    alert_rule_test:
      - {alertname: ProfferChangeSetNotPublished, eval_time: 2m}
      - alertname: ProfferChangeSetNotPublished
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: shop, state: suspended}
            exp_annotations:
              summary: "2 scheduled change sets of shop are suspended"
              runbook: docs/operations/runbooks.md#profferchangesetnotpublished
      - {alertname: ProfferChangeSetNotPublished, eval_time: 9m}

  - name: an opt-out is lost, and a retried one is not
    interval: 1m
    input_series:
      - {series: 'proffer_site_opt_outs_total{instance="a", result="retried"}', values: 0+1x15}
      - {series: 'proffer_site_opt_outs_total{instance="a", result="lost"}', values: 0x4 1x9}
    alert_rule_test:
      - {alertname: ProfferOptOutsLost, eval_time: 4m}
      - alertname: ProfferOptOutsLost
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, result: lost}
            exp_annotations:
              summary: "a could not store opt-outs that pages sent"
              runbook: docs/operations/runbooks.md#profferoptoutslost

  - name: failures count, and crawlers do not
    interval: 1m
    input_series:
      - {series: 'proffer_site_decisions_total{instance="a", degraded="none"}', values: 0+60x40}
      - {series: 'proffer_site_decisions_total{instance="a", degraded="bot"}', values: 0+30x40}
      - {series: 'proffer_site_decisions_total{instance="a", degraded="failure"}', values: 0x19 10+10x20}
    alert_rule_test:
      - {alertname: ProfferSitesDegraded, eval_time: 19m}
      - alertname: ProfferSitesDegraded
        eval_time: 38m
        exp_alerts:
          - exp_labels: {severity: warning, degraded: failure}
            exp_annotations:
              summary: "10% of the pages' decisions get less than they could: failure"
              runbook: docs/operations/runbooks.md#proffersitesdegraded
