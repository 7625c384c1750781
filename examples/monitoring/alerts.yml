# Alerts for lictor. Each runbook is a path in the repository of lictor.
groups:
  - name: lictor
    rules:
      # All servers publish the health of each service, so these alerts combine them.
      - alert: ServiceDown
        expr: >-
          max by (datacenter, service) (lictor_service_down)
          or max by (datacenter, service) (lictor_service_instances{status="healthy"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.service }} {{ if $value }}is down{{ else }}has no healthy instance{{ end }} in {{ $labels.datacenter }}
            {{- $reasons := "max by (reason) (lictor_service_down{datacenter=%q,service=%q})" }}
            {{- range printf $reasons $labels.datacenter $labels.service | query }}; {{ .Labels.reason }}{{ end }}
          runbook: docs/operate/monitoring.md#health-of-services
      - alert: ServiceInstancesFail
        expr: max by (datacenter, service) (lictor_service_instances{status="failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} instances of {{ $labels.service }} fail in {{ $labels.datacenter }}"
          runbook: docs/operate/monitoring.md#health-of-services
      # The servers have already waited 30 seconds for a failover.
      - alert: ServiceRoleFails
        expr: max by (job) (lictor_problems{kind="role_holders"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "A role in {{ $labels.job }} has no holder, or too many; `lictor status` names the service"
          runbook: docs/register/services.md#roles

      - alert: LictorAgentDown
        expr: up{job=~"lictor.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot read the metrics of the agent {{ $labels.instance }}"
          runbook: docs/operate/troubleshooting.md#members
      - alert: LictorNoLeader
        expr: max by (job) (consul_server_isLeader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server of {{ $labels.job }} is the leader, so writes fail"
          runbook: docs/operate/troubleshooting.md#servers-and-their-clients
      # An upgrade of all servers causes a few elections.
      - alert: LictorLeaderChanges
        expr: sum by (job) (increase(consul_raft_state_leader[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} keeps changing"
          runbook: docs/operate/troubleshooting.md#servers-and-their-clients
      - alert: LictorServersUnhealthy
        expr: max by (job) (consul_autopilot_healthy) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Not all servers of {{ $labels.job }} are healthy; `lictor status` says why"
          runbook: docs/operate/monitoring.md#problems
      - alert: LictorDiskFull
        expr: max by (job) (lictor_problems{kind="disk_full"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of a server of {{ $labels.job }} is almost full; `lictor status` names it"
          runbook: docs/operate/troubleshooting.md#storage
      - alert: LictorWritesFail
        expr: sum by (instance, reason) (increase(lictor_raft_refused_total{reason=~"disk_full|late|overloaded"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Writes fail on {{ $labels.instance }}: {{ $labels.reason }}"
          runbook: docs/operate/troubleshooting.md#storage
      - alert: LictorDiskSlow
        expr: rate(lictor_raft_sync_sum[5m]) / rate(lictor_raft_sync_count[5m]) > 20
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} needs {{ $value | humanize }} ms for each write"
          runbook: docs/operate/monitoring.md#alert-on-these
      - alert: LictorMassFailure
        expr: max by (job) (lictor_members_unconfirmed) > 0
        labels: {severity: critical}
        annotations:
          summary: "the leader of {{ $labels.job }} doubts the failure of {{ $value }} members"
          runbook: docs/operate/members.md#mass-failures
      - alert: LictorMembersFailed
        expr: max by (job) (lictor_members{status="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} do not respond"
          runbook: docs/operate/troubleshooting.md#members

      - alert: LictorDnsFails
        expr: |
          sum by (instance) (rate(lictor_dns_queries_total{rcode="SERVFAIL"}[5m]))
            / sum by (instance) (rate(lictor_dns_queries_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the DNS queries to {{ $labels.instance }} fail"
          runbook: docs/operate/troubleshooting.md#dns
      - alert: LictorDnsOverloaded
        expr: increase(lictor_dns_shed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Too many DNS queries to {{ $labels.instance }} wait for recursors or servers"
          runbook: docs/operate/troubleshooting.md#dns

      - alert: LictorReplicaOutdated
        expr: lictor_replica_age > 25
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The copy of the catalog on {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          runbook: docs/operate/troubleshooting.md#servers-and-their-clients
      - alert: LictorReplicaLags
        expr: lictor_problems{kind="replica_lags"} > 0 unless on (job, instance) lictor_replica_age > 25
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a copy of the catalog that lags or is missing; `lictor status` there names it"
          runbook: docs/operate/monitoring.md#problems
      - alert: LictorServerUnreachable
        expr: increase(consul_client_rpc_failed[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent {{ $labels.instance }} cannot reach a server"
          runbook: docs/operate/troubleshooting.md#servers-and-their-clients
      - alert: LictorRegistrationBlocked
        expr: lictor_agent_blocked_registrations > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} registrations of {{ $labels.instance }} lack a permission; `lictor info` names it"
          runbook: docs/setup/access-by-hand.md#give-each-agent-a-token
      - alert: LictorRegistrationFails
        expr: increase(lictor_agent_sync_failures_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The agent {{ $labels.instance }} cannot write its registrations to the catalog"
          runbook: docs/operate/troubleshooting.md#servers-and-their-clients

      - alert: LictorCertificateExpires
        expr: consul_agent_tls_cert_expiry < 12 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/setup/secure-by-hand.md#renew-certificates
      - alert: LictorCertificateExpired
        expr: lictor_problems{kind="certificate_expired"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports an expired certificate; `lictor status` there names the agent"
          runbook: docs/setup/secure-by-hand.md#renew-certificates
      - alert: LictorCertificateNotRenewed
        expr: lictor_problems{kind="certificate_not_renewed"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot renew a certificate of the service mesh; `lictor status` there says why"
          runbook: docs/mesh/intentions.md#certificates-that-are-not-renewed
      # Every other kind, also of later versions. The last three are notes.
      - alert: LictorWorkFails
        expr: lictor_problems{kind!~"disk_full|replica_lags|mass_failure|role_holders|certificate_.*", kind!~"read_replica_votes|replica_near_limit|security_ignored"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.kind }}; `lictor status` says why, and what to do"
          runbook: docs/operate/monitoring.md#problems
      - alert: LictorReplicaNearLimit
        expr: max by (job) (lictor_problems{kind="replica_near_limit"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The catalog of {{ $labels.job }} is near lictor.replica.bytes_max"
          runbook: docs/operate/members.md#size-of-the-replica
      - alert: LictorFilesRunOut
        expr: process_open_fds{job=~"lictor.*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors; raise LimitNOFILE"
          runbook: docs/operate/monitoring.md#alert-on-these
