# Alert rules for pyminuteman. Load them with rule_files. docs/operations.md has a runbook section for each alert.
# docs/reference/metrics.md lists the metrics. No rule uses the job label, so the job may have any name.
groups:
  - name: minuteman.records
    interval: 30s
    rules:
      - record: minuteman:programming_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(minuteman_programming_duration_seconds_bucket[5m])))
      - record: minuteman:connections_failed:share_5m
        expr: >-
          sum by (instance, service) (rate(minuteman_connections_failed_total[5m]))
          / (sum by (instance, service) (rate(minuteman_connections_failed_total[5m]))
          + sum by (instance, service) (rate(minuteman_connections_opened_total[5m])))

  - name: minuteman.data_plane
    rules:
      - alert: MinutemanHeldBack
        expr: max by (instance, namespace) (minuteman_sync_held_back) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} holds back a change that would remove many working VIPs or backends"
          description: "A source lost a large share of its VIPs or backends at once. The kernel keeps its current table until an operator confirms the change."
          runbook: docs/operations.md#minutemanheldback
      - alert: MinutemanFailedOpen
        expr: sum by (instance, reason) (minuteman_failed_open) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "On {{ $labels.instance }}, all backends of {{ $value }} services fail ({{ $labels.reason }})"
          description: "No backend of these services is reachable and healthy. They stay in use, because a service without backends would refuse every connection."
          runbook: docs/operations.md#minutemanfailedopen
      - alert: MinutemanSyncErrors
        expr: sum by (instance, op, errno) (increase(minuteman_sync_errors_total[10m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The kernel of {{ $labels.instance }} refuses {{ $labels.op }} with {{ $labels.errno }}"
          description: "The kernel keeps rejecting changes, so its IPVS table differs from the desired one."
          runbook: docs/operations.md#minutemansyncerrors
      - alert: MinutemanSyncStuck
        expr: >-
          max by (instance, namespace) (minuteman_sync_changes_pending) > 0
          and max by (instance, namespace) (time() - minuteman_sync_last_timestamp_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has changes that have not reached its kernel"
          description: "Changes are pending, and the last sync was {{ $value | humanizeDuration }} ago."
          runbook: docs/operations.md#minutemansyncstuck
      - alert: MinutemanProgrammingSlow
        expr: minuteman:programming_duration_seconds:p99_5m > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "On {{ $labels.instance }} a change takes {{ $value | humanizeDuration }} to reach the kernel (99th percentile)"
          description: "This is the time from an event to the kernel's acknowledgement. It is normally less than half a second."
          runbook: docs/operations.md#minutemanprogrammingslow
      - alert: MinutemanConnectionsFail
        expr: >-
          minuteman:connections_failed:share_5m > 0.01
          and sum by (instance, service) (increase(minuteman_connections_failed_total[5m])) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the connections from {{ $labels.instance }} to {{ $labels.service }} fail"
          description: "Backends do not answer, their replies do not return through this host, or a host died while it had open connections."
          runbook: docs/operations.md#minutemanconnectionsfail
      - alert: MinutemanBackendsEjected
        expr: >-
          sum by (instance) (minuteman_backends_excluded{reason="ejected"}) > 0
          or sum by (instance) (increase(minuteman_ejections_total[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect to some backends, or they keep failing"
          description: "No health check has noticed the failure. Clients get another backend, after a delay of about a second."
          runbook: docs/operations.md#minutemanbackendsejected
      - alert: MinutemanSecondChanceFails
        expr: sum by (instance) (increase(minuteman_second_chance_passed_total[5m])) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} are refused, because no other backend answers"
          description: "In five minutes, {{ $value | humanize }} connections could not be retried on another backend."
          runbook: docs/operations.md#minutemansecondchancefails
      - alert: MinutemanForeignServices
        expr: max by (instance, namespace) (minuteman_kernel_foreign_services) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} IPVS services in the managed networks that pyminuteman did not create"
          description: "Another program, such as ipvsadm, keepalived or kube-proxy, created them. They are left unchanged."
          runbook: docs/operations.md#minutemanforeignservices
      - alert: MinutemanHostSetupBroken
        expr: min by (instance, step) (minuteman_host_step_ok) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "On {{ $labels.instance }} the host set-up step {{ $labels.step }} is not in effect"
          description: "VIPs may not be reachable from this host. Run 'minuteman doctor' there to see why."
          runbook: docs/operations.md#minutemanhostsetupbroken
      - alert: MinutemanFloatingHolders
        expr: sum by (address) (minuteman_floating_holder) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The floating address {{ $labels.address }} has {{ $value }} holders instead of one"
          description: "Without a holder, outside clients are not served. With several, their connections may break. Run 'minuteman status' on the nodes of that LAN."
          runbook: docs/operations.md#minutemanfloatingholders

  - name: minuteman.sources
    rules:
      - alert: MinutemanSourceStale
        expr: max by (instance, source) (minuteman_source_stale) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Source {{ $labels.source }} of {{ $labels.instance }} has been silent for too long"
          description: "Its last valid VIPs are kept or withdrawn, depending on the setting on_silence."
          runbook: docs/operations.md#minutemansourcestale
      - alert: MinutemanSourceFailing
        expr: min by (instance, source) (minuteman_source_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} of {{ $labels.instance }} cannot be read"
          description: "Its last valid VIPs are kept. Run 'minuteman status' on that node to see why it fails."
          runbook: docs/operations.md#minutemansourcefailing
      - alert: MinutemanSourceProblems
        expr: max by (instance, source) (minuteman_source_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries of source {{ $labels.source }} on {{ $labels.instance }} are ignored"
          description: "The entries are invalid, for example because of a malformed address. Run 'minuteman status' on that node to list them."
          runbook: docs/operations.md#minutemansourceproblems
      - alert: MinutemanClaimsRefused
        expr: sum by (instance, reason) (minuteman_refused_claims) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value }} claims: {{ $labels.reason }}"
          description: "A source claims a VIP that belongs to another claimant, or that the policy does not allow. This may be an attack."
          runbook: docs/operations.md#minutemanclaimsrefused
      - alert: MinutemanUnreadable
        expr: sum by (instance, kind) (minuteman_faults{kind=~"claim|mark"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries in the store cannot be read on {{ $labels.instance }}: {{ $labels.kind }}"
          description: "This node ignores those entries. Usually they were written by a node that runs another release."
          runbook: docs/operations.md#minutemanunreadable
      - alert: MinutemanUntold
        expr: max by (instance) (minuteman_untold_vips) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot publish {{ $value }} VIPs to the other nodes"
          description: "The store has reached a limit, so it does not accept these VIPs, or accepts only some of their backends."
          runbook: docs/operations.md#minutemanuntold

  - name: minuteman.members
    rules:
      - alert: MinutemanProblem
        # The kinds that are left out have alerts of their own.
        expr: >-
          sum by (instance, kind) (minuteman_problems{kind!~"held_back|sync_failed|foreign|failed_open|isolated|source_.*|host|internal|refused|unreadable|untold|ejected|member"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a problem of the kind {{ $labels.kind }}"
          description: "Something that is configured does not work. Run 'minuteman status' on that node to see the cause and the fix."
          runbook: docs/operations.md#minutemanproblem
      - alert: MinutemanMembersDown
        expr: max by (instance) (minuteman_members{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} members as down"
          description: "Their backends are out of service. A node that is removed for good should leave the cluster first."
          runbook: docs/operations.md#minutemanmembersdown
      - alert: MinutemanIsolated
        expr: max by (instance) (minuteman_isolated) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach any other node of its cluster"
          description: "It keeps its current VIPs and backends, but receives no updates. Run 'minuteman status' there to see which contacts it tried, and the result."
          runbook: docs/operations.md#minutemanisolated
      - alert: MinutemanMembersDisagree
        expr: max(minuteman_members{state="alive"}) - min(minuteman_members{state="alive"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes disagree by {{ $value }} on how many members are alive"
          description: "The cluster is partitioned, or Prometheus scrapes several clusters. In that case, add a cluster label to this rule."
          runbook: docs/operations.md#minutemanmembersdisagree
      - alert: MinutemanForgedDatagrams
        expr: sum by (instance, reason) (increase(minuteman_dropped_total{reason=~"forged|unknown_key|replayed|cluster"}[10m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops datagrams: {{ $labels.reason }}"
          description: "A node uses different keys, or another program sends to the membership port."
          runbook: docs/operations.md#minutemanforgeddatagrams
      - alert: MinutemanStalls
        expr: increase(minuteman_stalls_total[10m]) > 3 or minuteman_health_score > 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} does not get processor time when it needs it"
          description: "The host is overloaded, or its virtual machine is paused from time to time."
          runbook: docs/operations.md#minutemanstalls
      - alert: MinutemanStoreWriteFailures
        expr: increase(minuteman_store_write_failures_total[10m]) > 0 or increase(minuteman_state_write_failures_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state directory"
          description: "The store keeps working in memory. After a restart, the node must fetch the unsaved changes from the other nodes."
          runbook: docs/operations.md#minutemanstorewritefailures
      - alert: MinutemanInternalFaults
        expr: >-
          increase(minuteman_internal_faults_total[1h]) > 0
          or increase(minuteman_store_internal_faults_total[1h]) > 0
          or increase(minuteman_api_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} had an internal error"
          description: "It kept running. The traceback is in its log; please report it."
          runbook: docs/operations.md#minutemaninternalfaults
