# Alert rules for pyminuteman. Load them with rule_files; each alert's runbook is the heading of its name in docs/operations.md.
# Metrics: docs/reference/metrics.md. The job's label is not used, so that it may have any name.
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
          summary: "{{ $labels.instance }} holds back a change that would take away much of what works"
          description: "A source lost a great part of its VIPs or backends at once. The kernel keeps what it has until somebody confirms."
          runbook: docs/operations.md#minutemanheldback
      - alert: MinutemanFailedOpen
        expr: sum by (instance, reason) (minuteman_failed_open) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} keeps backends of {{ $value }} services against better knowledge ({{ $labels.reason }})"
          description: "No backend of these services is reachable or healthy. They are kept, since an empty service helps nobody."
          runbook: docs/operations.md#minutemanfailedopen
      - alert: MinutemanSyncErrors
        expr: sum by (instance, op, errno) (increase(minuteman_sync_errors_total[10m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The kernel of {{ $labels.instance }} refuses {{ $labels.op }} with {{ $labels.errno }}"
          description: "What is desired does not get into the kernel, again and again."
          runbook: docs/operations.md#minutemansyncerrors
      - alert: MinutemanSyncStuck
        expr: >-
          max by (instance, namespace) (minuteman_sync_changes_pending) > 0
          and max by (instance, namespace) (time() - minuteman_sync_last_timestamp_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has changes that its kernel does not get"
          description: "Changes wait, and nothing was synced for {{ $value | humanizeDuration }}."
          runbook: docs/operations.md#minutemansyncstuck
      - alert: MinutemanProgrammingSlow
        expr: minuteman:programming_duration_seconds:p99_5m > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "On {{ $labels.instance }} a change takes {{ $value | humanizeDuration }} to reach the kernel (99 %)"
          description: "From the event to the kernel's acknowledgement; half a second is what to expect."
          runbook: docs/operations.md#minutemanprogrammingslow
      - alert: MinutemanConnectionsFail
        expr: >-
          minuteman:connections_failed:share_5m > 0.01
          and sum by (instance, service) (increase(minuteman_connections_failed_total[5m])) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the connections from {{ $labels.instance }} to {{ $labels.service }} fail"
          description: "Backends do not answer, their answers do not come back through this host, or a host died with its connections."
          runbook: docs/operations.md#minutemanconnectionsfail
      - alert: MinutemanBackendsEjected
        expr: >-
          sum by (instance) (minuteman_backends_excluded{reason="ejected"}) > 0
          or sum by (instance) (increase(minuteman_ejections_total[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect to some backends, or they keep failing"
          description: "No health check has noticed it. Clients get another backend, after a second."
          runbook: docs/operations.md#minutemanbackendsejected
      - alert: MinutemanSecondChanceFails
        expr: sum by (instance) (increase(minuteman_second_chance_passed_total[5m])) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} are refused, because no other backend answers"
          description: "{{ $value | humanize }} connections in five minutes could not be rescued."
          runbook: docs/operations.md#minutemansecondchancefails
      - alert: MinutemanForeignServices
        expr: max by (instance, namespace) (minuteman_kernel_foreign_services) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} services in our networks that are not ours"
          description: "Another manager (ipvsadm, keepalived, kube-proxy) wrote them. They are left alone."
          runbook: docs/operations.md#minutemanforeignservices
      - alert: MinutemanHostSetupBroken
        expr: min by (instance, step) (minuteman_host_step_ok) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "On {{ $labels.instance }} the step {{ $labels.step }} of the host's set-up does not stand"
          description: "VIPs may not be reachable from this host. minuteman doctor says why."
          runbook: docs/operations.md#minutemanhostsetupbroken

  - name: minuteman.sources
    rules:
      - alert: MinutemanSourceStale
        expr: max by (instance, source) (minuteman_source_stale) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Source {{ $labels.source }} of {{ $labels.instance }} has been silent for too long"
          description: "Its last good state stands, or is withdrawn, as on_silence says."
          runbook: docs/operations.md#minutemansourcestale
      - alert: MinutemanSourceFailing
        expr: min by (instance, source) (minuteman_source_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} of {{ $labels.instance }} cannot be read"
          description: "Its last good state stands. minuteman status says why."
          runbook: docs/operations.md#minutemansourcefailing
      - alert: MinutemanSourceProblems
        expr: max by (instance, source) (minuteman_source_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} things that source {{ $labels.source }} of {{ $labels.instance }} says are left out"
          description: "They are wrong in themselves, such as an address that is none. minuteman status lists them."
          runbook: docs/operations.md#minutemansourceproblems
      - alert: MinutemanClaimsRefused
        expr: sum by (instance, reason) (minuteman_refused_claims) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} claims do not count on {{ $labels.instance }}: {{ $labels.reason }}"
          description: "Somebody claims a VIP that is another's, or that the policy does not let it have. It may be an attack."
          runbook: docs/operations.md#minutemanclaimsrefused
      - alert: MinutemanUnreadable
        expr: sum by (instance, kind) (minuteman_faults{kind=~"claim|mark"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries in the store cannot be read on {{ $labels.instance }}: {{ $labels.kind }}"
          description: "What they say does not count there. As a rule a node of another release wrote them."
          runbook: docs/operations.md#minutemanunreadable
      - alert: MinutemanUntold
        expr: max by (instance) (minuteman_untold_vips) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot tell the others of {{ $value }} VIPs"
          description: "The store does not take them, or not all of their backends: a limit is reached."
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
          description: "Something that was asked for does not work. 'minuteman status' there names the cause and the fix."
          runbook: docs/operations.md#minutemanproblem
      - alert: MinutemanMembersDown
        expr: max by (instance) (minuteman_members{state="down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds {{ $value }} members for down"
          description: "Their backends are out of service. One that was taken away for good should have left."
          runbook: docs/operations.md#minutemanmembersdown
      - alert: MinutemanIsolated
        expr: max by (instance) (minuteman_isolated) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} hears nobody of its cluster"
          description: "It keeps what it has, and hears of no change. minuteman status says which contacts were tried, and what came instead."
          runbook: docs/operations.md#minutemanisolated
      - alert: MinutemanMembersDisagree
        expr: max(minuteman_members{state="alive"}) - min(minuteman_members{state="alive"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes disagree by {{ $value }} on how many members are alive"
          description: "The cluster is parted, or scrapes reach several clusters: then add a label of the cluster to this rule."
          runbook: docs/operations.md#minutemanmembersdisagree
      - alert: MinutemanForgedDatagrams
        expr: sum by (instance, reason) (increase(minuteman_dropped_total{reason=~"forged|unknown_key|replayed|cluster"}[10m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops datagrams: {{ $labels.reason }}"
          description: "A node has other keys, or somebody else speaks to the port of the membership."
          runbook: docs/operations.md#minutemanforgeddatagrams
      - alert: MinutemanStalls
        expr: increase(minuteman_stalls_total[10m]) > 3 or minuteman_health_score > 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} does not get to run in time"
          description: "The host is overloaded, or its virtual machine is stopped now and then."
          runbook: docs/operations.md#minutemanstalls
      - alert: MinutemanStoreWriteFailures
        expr: increase(minuteman_store_write_failures_total[10m]) > 0 or increase(minuteman_state_write_failures_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state directory"
          description: "The store goes on in memory; after a restart what was written meanwhile has to come from the others."
          runbook: docs/operations.md#minutemanstorewritefailures
      - alert: MinutemanInternalFaults
        expr: >-
          increase(minuteman_internal_faults_total[1h]) > 0
          or increase(minuteman_store_internal_faults_total[1h]) > 0
          or increase(minuteman_api_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} met an error of its own"
          description: "It went on. The traceback is in its log; please report it."
          runbook: docs/operations.md#minutemaninternalfaults
