# Alert rules for pyminuteman. Load them with rule_files. docs/troubleshooting.md has a runbook section for each alert.
# docs/reference/metrics.md lists the metrics. No rule names a job, so the job may have any name.
# One fault raises one alert, however many hosts see it. So an alert about a VIP, a backend, a member or a source has no label
# for the instance, and "unless" keeps it quiet while another alert names the cause.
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

  - name: minuteman.vips
    rules:
      - record: minuteman:vip_refuses
        # An empty VIP may be scaled to zero on purpose, so it counts only if more than a few clients ask for it.
        expr: >-
          minuteman_vip_outage{kind="down"}
          or minuteman_vip_outage{kind="empty"} and on (service) increase(minuteman_connections_failed_total{backend=""}[5m]) > 5
      - record: minuteman:backend_fails
        # A check or a dead host has taken it out, or it has failed often.
        expr: >-
          count by (service, title, backend) (minuteman_backend_failing{reason!~"ejected|lagging|unreachable|waiting"})
          or count by (service, title, backend) (increase(minuteman_backend_failures_total[15m]) > 5)
      - record: minuteman:backend_explained
        # Its VIP is down, or its host.
        expr: >-
          count by (service, backend) (minuteman_backend_failing and on (member) minuteman_member_down
          or minuteman_backend_failures_total and on (service) minuteman_vip_outage)
      - alert: MinutemanVIPDown
        expr: count by (service, title) (minuteman:vip_refuses)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.title }} ({{ . }}){{ end }} is down, and refuses its clients"
          description: >-
            No backend is in use on {{ $value }} of the hosts. The causes are:
            {{ range $i, $row := printf `count by (reason) (minuteman_backend_failing{service=%q})` $labels.service | query }}{{ if $i }}, {{ end }}{{ $row.Labels.reason }}{{ end }}{{ if not (printf `minuteman_backend_failing{service=%q}` $labels.service | query) }}no backend is listed and ready, or all are drained{{ end }}.
            Run 'minuteman backends {{ $labels.service }}' to see the details.
          runbook: docs/troubleshooting.md#minutemanvipdown
      - alert: MinutemanFailedOpen
        expr: count by (service, title) (minuteman_vip_outage{kind="failed_open"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.title }} ({{ . }}){{ end }} is down: all its backends fail"
          description: >-
            That is so on {{ $value }} of the hosts, which still send clients to those backends. The causes are:
            {{ range $i, $row := printf `count by (reason) (minuteman_backend_failing{service=%q})` $labels.service | query }}{{ if $i }}, {{ end }}{{ $row.Labels.reason }}{{ end }}.
            Run 'minuteman backends {{ $labels.service }}' to see the details.
          runbook: docs/troubleshooting.md#minutemanfailedopen
      - alert: MinutemanVIPEmpty
        expr: count by (service, title) (minuteman_vip_outage{kind="empty"}) unless on (service) minuteman:vip_refuses
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.title }} ({{ . }}){{ end }} has no backend in use"
          description: >-
            Its source lists no backend that is ready, or all are drained. It refuses any client, but hardly any has come lately.
          runbook: docs/troubleshooting.md#minutemanvipempty
      - alert: MinutemanBackendFails
        expr: minuteman:backend_fails unless on (service, backend) minuteman:backend_explained
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backend {{ $labels.backend }} of {{ $labels.service }}{{ with $labels.title }} ({{ . }}){{ end }} has failed, or keeps failing"
          description: >-
            Other backends take its clients. The present causes are:
            {{ range $i, $row := printf `count by (reason) (minuteman_backend_failing{service=%q,backend=%q})` $labels.service $labels.backend | query }}{{ if $i }}, {{ end }}{{ $row.Labels.reason }}{{ end }}.
            Run 'minuteman backends {{ $labels.service }}' to see the check's own words, and how often it has failed.
          runbook: docs/troubleshooting.md#minutemanbackendfails
      - alert: MinutemanBackendsEjected
        expr: >-
          count by (service, title, backend) (minuteman_backend_failing)
          unless on (service, backend) (minuteman:backend_fails or minuteman:backend_explained)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Connections to the backend {{ $labels.backend }} of {{ $labels.service }}{{ with $labels.title }} ({{ . }}){{ end }} fail, although no health check does"
          description: >-
            Its clients get another backend. This is so on {{ $value }} of the hosts, such as
            {{ range $i, $row := printf `topk(3, minuteman_backend_failing{service=%q,backend=%q})` $labels.service $labels.backend | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanbackendsejected
      - alert: MinutemanConnectionsFail
        expr: >-
          max by (service) (minuteman:connections_failed:share_5m > 0.01
          and sum by (instance, service) (increase(minuteman_connections_failed_total[5m])
          unless on (service, backend) minuteman_backend_failing) > 10)
          unless on (service) (minuteman_backend_failing unless on (member) minuteman_member_down)
          unless on (service) max_over_time(ALERTS{alertname="MinutemanVIPDown", alertstate="firing"}[6m])
          unless on (service) max_over_time(ALERTS{alertname="MinutemanFailedOpen", alertstate="firing"}[6m])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Up to {{ $value | humanizePercentage }} of a host's connections to {{ $labels.service }}{{ with printf `minuteman_vip_working_backends{service=%q,title!=''}` $labels.service | query }} ({{ (first .).Labels.title }}){{ end }} have failed"
          description: >-
            The VIP was down for a moment, its backends do not answer, or their replies do not return. The hosts include
            {{ range $i, $row := printf `topk(3, minuteman:connections_failed:share_5m{service=%q} > 0.01)` $labels.service | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanconnectionsfail
      - alert: MinutemanSecondChanceFails
        expr: >-
          sum(increase(minuteman_second_chance_passed_total[5m])) > 10
          unless on () minuteman_vip_outage{kind!="empty"}
          unless on () max_over_time(ALERTS{alertname="MinutemanFailedOpen", alertstate="firing"}[6m])
          unless on () max_over_time(ALERTS{alertname="MinutemanVIPDown", alertstate="firing"}[6m])
          unless on () max_over_time(ALERTS{alertname="MinutemanConnectionsFail"}[6m])
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Clients are refused, because no other backend answers"
          description: >-
            In five minutes, {{ $value | humanize }} connections could not be retried on another backend. The hosts include
            {{ range $i, $row := query `topk(3, increase(minuteman_second_chance_passed_total[5m]) > 0)` }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemansecondchancefails

  - name: minuteman.data_plane
    rules:
      - alert: MinutemanHeldBack
        expr: count by (namespace) (minuteman_sync_held_back > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A change that would remove many working VIPs or backends is held back"
          description: >-
            A source lost a large share of its VIPs or backends at once. The kernels keep their tables until an operator confirms the change.
            Run 'minuteman status' on {{ range $i, $row := query `topk(3, minuteman_sync_held_back > 0)` }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanheldback
      - alert: MinutemanSyncErrors
        expr: sum by (instance, op, errno) (increase(minuteman_sync_errors_total[10m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The kernel of {{ $labels.instance }} refuses {{ $labels.op }} with {{ $labels.errno }}"
          description: "The kernel keeps rejecting changes, so its IPVS table differs from the desired one."
          runbook: docs/troubleshooting.md#minutemansyncerrors
      - alert: MinutemanSyncStuck
        expr: >-
          max by (instance, namespace) (minuteman_sync_changes_pending) > 0
          and max by (instance, namespace) (time() - minuteman_sync_last_timestamp_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has changes that have not reached its kernel"
          description: "Changes are pending, and the last sync was {{ $value | humanizeDuration }} ago."
          runbook: docs/troubleshooting.md#minutemansyncstuck
      - alert: MinutemanProgrammingSlow
        expr: minuteman:programming_duration_seconds:p99_5m > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "On {{ $labels.instance }} a change takes {{ $value | humanizeDuration }} to reach the kernel (99th percentile)"
          description: "This is the time from an event to the kernel's acknowledgement. It is normally less than half a second."
          runbook: docs/troubleshooting.md#minutemanprogrammingslow
      - alert: MinutemanForeignServices
        expr: max by (instance, namespace) (minuteman_kernel_foreign_services) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} IPVS services in the managed networks that pyminuteman did not create"
          description: "Another program, such as ipvsadm, keepalived or kube-proxy, created them. They are left unchanged."
          runbook: docs/troubleshooting.md#minutemanforeignservices
      - alert: MinutemanHostSetupBroken
        expr: min by (instance, step) (minuteman_host_step_ok) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "On {{ $labels.instance }} the host set-up step {{ $labels.step }} is not in effect"
          description: "VIPs may not be reachable from this host. Run 'minuteman doctor' there to see why."
          runbook: docs/troubleshooting.md#minutemanhostsetupbroken
      - alert: MinutemanFloatingHolders
        expr: sum by (address) (minuteman_floating_holder) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The floating address {{ $labels.address }} has {{ $value }} holders instead of one"
          description: "Without a holder, outside clients are not served. With several, their connections may break. Run 'minuteman status' on the nodes of that LAN."
          runbook: docs/troubleshooting.md#minutemanfloatingholders

  - name: minuteman.sources
    rules:
      - alert: MinutemanSourceStale
        expr: count by (source) (minuteman_source_stale > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The source {{ $labels.source }} has been silent for too long"
          description: >-
            Its last valid VIPs are kept or withdrawn, depending on the setting on_silence. This is so on {{ $value }} of the hosts, such as
            {{ range $i, $row := printf `topk(3, minuteman_source_stale{source=%q} > 0)` $labels.source | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemansourcestale
      - alert: MinutemanSourceFailing
        expr: count by (source) (minuteman_source_up == 0) unless on (source) minuteman_source_stale > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} cannot be read"
          description: >-
            Its last valid VIPs are kept. To see why it fails, run 'minuteman status' on
            {{ range $i, $row := printf `topk(3, minuteman_source_up{source=%q} == 0)` $labels.source | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemansourcefailing
      - alert: MinutemanSourceProblems
        expr: max by (source) (minuteman_source_problems > 0 unless on (instance, source) minuteman_source_up == 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries of the source {{ $labels.source }} are ignored"
          description: >-
            The entries are invalid, for example because of a malformed address. To list them, run 'minuteman status' on
            {{ range $i, $row := printf `topk(3, minuteman_source_problems{source=%q} > 0)` $labels.source | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemansourceproblems
      - alert: MinutemanClaimsRefused
        expr: max by (reason) (minuteman_refused_claims) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} claims are refused: {{ $labels.reason }}"
          description: >-
            A source claims a VIP that belongs to another claimant, or that the policy does not allow. This may be an attack.
            To list them, run 'minuteman backends' on {{ range $i, $row := printf `topk(3, minuteman_refused_claims{reason=%q} > 0)` $labels.reason | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanclaimsrefused
      - alert: MinutemanUnreadable
        expr: max by (kind) (minuteman_faults{kind=~"claim|mark"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} entries in the store cannot be read: {{ $labels.kind }}"
          description: >-
            Usually they were written by a node that runs another release. The nodes that ignore them include
            {{ range $i, $row := printf `topk(3, minuteman_faults{kind=%q} > 0)` $labels.kind | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanunreadable
      - alert: MinutemanUntold
        expr: max by (instance) (minuteman_untold_vips) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot publish {{ $value }} VIPs to the other nodes"
          description: >-
            These VIPs are untold: the other nodes do not know them, or know only some of their backends,
            because the store has reached a limit.
          runbook: docs/troubleshooting.md#minutemanuntold

  - name: minuteman.members
    rules:
      - record: minuteman:member_seen
        # It remembers the name of each target for as long as Prometheus has that target.
        expr: >-
          max by (job, instance, member) (minuteman_member_info)
          or on (job, instance) (max_over_time(minuteman:member_seen[1h]) and on (job, instance) up)
      - record: minuteman:member_silent
        expr: minuteman:member_seen and on (job, instance) up == 0 unless on (member) minuteman_member_info
      - record: minuteman:only_peer_gone
        # In a cluster of two, the survivor cannot tell which of them is cut off. Prometheus can.
        expr: >-
          (minuteman_member_down{state="drained"} or minuteman_member_down and on (member) minuteman:member_silent)
          and on (instance) count by (instance) (minuteman_member_down) == 1
      - alert: MinutemanProblem
        # Many nodes report the first kinds alike. The kinds in the last line have alerts of their own.
        expr: >-
          count by (kind) (minuteman_problems{kind=~"clock|clone|conflict|name|routing|settings|unaddressed|unmanaged"})
          or count by (kind) (minuteman_problems{kind="orphaned"} unless on (instance) minuteman_member_down)
          or count by (kind) (minuteman_problems{kind="floating"} unless on () sum by (address) (minuteman_floating_holder) != 1)
          or count by (instance, kind) (minuteman_problems{kind="check"} unless on (instance) minuteman_member_down{state!="drained"})
          or count by (instance, kind) (minuteman_problems{kind!~"clock|clone|conflict|name|routing|settings|unaddressed|unmanaged|orphaned|floating|check",
          kind!~"backends|held_back|sync_failed|foreign|failed_open|isolated|source_.*|host|internal|refused|unreadable|untold|ejected|member"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance `The cluster` }} has a problem of the kind {{ $labels.kind }}"
          description: >-
            Something that is configured does not work. To see the cause and the fix, run 'minuteman status' on
            {{ with $labels.instance }}{{ . }}{{ else }}{{ range $i, $row := printf `topk(3, minuteman_problems{kind=%q})` $labels.kind | query }}{{ if $i }}, {{ end }}{{ $row.Labels.instance }}{{ end }}{{ end }}.
          runbook: docs/troubleshooting.md#minutemanproblem
      - alert: MinutemanMembersDown
        expr: >-
          count by (member) (minuteman_member_down{state="down"} or minuteman:only_peer_gone{state="unheard"})
          unless on (member) minuteman_member_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The member {{ $labels.member }} is down"
          description: >-
            Its daemon or its host has died. If the host has, its backends are out of service.
            Drain a node before you switch it off, and let it leave the cluster before you remove it for good.
          runbook: docs/troubleshooting.md#minutemanmembersdown
      - alert: MinutemanDaemonSilent
        expr: max by (instance, member) (minuteman:member_silent) unless on (member) minuteman_member_down
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The daemon of {{ $labels.member }} does not answer Prometheus at {{ $labels.instance }}"
          description: >-
            No other node reports it as down. The faults that only this node sees raise no alert meanwhile.
          runbook: docs/troubleshooting.md#minutemandaemonsilent
      - alert: MinutemanIsolated
        expr: max by (instance) (minuteman_isolated) > 0 unless on (instance) minuteman:only_peer_gone
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach any other node of its cluster"
          description: "It keeps its current VIPs and backends, but receives no updates. Run 'minuteman status' there to see which contacts it tried, and the result."
          runbook: docs/troubleshooting.md#minutemanisolated
      - alert: MinutemanMembersDisagree
        # The second line finds a split into equal halves.
        expr: >-
          (max(minuteman_members{state="alive"}) - min(minuteman_members{state="alive"}) > 0
          or count(count by (member) (minuteman_member_down and on (member) minuteman_member_info)))
          unless on () minuteman_isolated > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The nodes disagree on which members are alive"
          description: >-
            The cluster is partitioned, or Prometheus scrapes several clusters. In that case, add a cluster label to this rule.
          runbook: docs/troubleshooting.md#minutemanmembersdisagree
      - alert: MinutemanForgedDatagrams
        expr: sum by (instance, reason) (increase(minuteman_dropped_total{reason=~"forged|unknown_key|replayed|cluster"}[10m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops datagrams: {{ $labels.reason }}"
          description: "A node uses different keys, or another program sends to the membership port."
          runbook: docs/troubleshooting.md#minutemanforgeddatagrams
      - alert: MinutemanStalls
        expr: increase(minuteman_stalls_total[10m]) > 3 or minuteman_health_score > 4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} does not get processor time when it needs it"
          description: "The host is overloaded, or its virtual machine is paused from time to time."
          runbook: docs/troubleshooting.md#minutemanstalls
      - alert: MinutemanStoreWriteFailures
        expr: increase(minuteman_store_write_failures_total[10m]) > 0 or increase(minuteman_state_write_failures_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state directory"
          description: "The store keeps working in memory. After a restart, the node must fetch the unsaved changes from the other nodes."
          runbook: docs/troubleshooting.md#minutemanstorewritefailures
      - alert: MinutemanInternalFaults
        expr: >-
          increase(minuteman_internal_faults_total[1h]) > 0
          or increase(minuteman_store_internal_faults_total[1h]) > 0
          or increase(minuteman_api_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The daemon on {{ $labels.instance }} had an internal error"
          description: "It kept running. The traceback is in its log; please report it."
          runbook: docs/troubleshooting.md#minutemaninternalfaults
