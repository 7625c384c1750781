# Tests of the alerts: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: healthy servers and agents cause no alert
    interval: 30s
    input_series:
      - {series: 'up{job="lictor", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="disk_full", instance="a"}', values: 0x60}
      - {series: 'lictor_problems{job="lictor", kind="role_holders", instance="a"}', values: 0x60}
      # A server has just begun to reboot.
      - {series: 'lictor_problems{job="lictor", kind="server_unhealthy", instance="a"}', values: 0x58 1 1}
      - {series: 'lictor_problems{job="lictor", kind="security_ignored", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="replica_lags", instance="a"}', values: 0x60}
      - {series: 'lictor_problems{job="lictor", kind="certificate_expired", instance="a"}', values: 0x60}
      - {series: 'lictor_problems{job="lictor", kind="certificate_not_renewed", instance="a"}', values: 1x4 0x55}
      - {series: 'consul_autopilot_healthy{job="lictor", instance="a"}', values: 1x60}
      - {series: 'consul_server_isLeader{job="lictor", instance="a"}', values: 1x60}
      - {series: 'consul_server_isLeader{job="lictor", instance="b"}', values: 0x60}
      - {series: 'consul_raft_state_leader{job="lictor", instance="a"}', values: 1x40 2x19}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="healthy", instance="a"}', values: 2x60}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="failing", instance="a"}', values: 0x60}
      - {series: 'lictor_raft_refused_total{reason="disk_full", instance="a"}', values: 7x60}
      - {series: 'lictor_raft_refused_total{reason="no_leader", instance="a"}', values: 0+1x60}
      - {series: 'lictor_raft_sync_sum{instance="a"}', values: 0+40x60}
      - {series: 'lictor_raft_sync_count{instance="a"}', values: 0+10x60}
      - {series: 'lictor_members_unconfirmed{job="lictor", instance="a"}', values: 0x60}
      - {series: 'lictor_members{job="lictor", status="failed", instance="a"}', values: 0x60}
      - {series: 'lictor_dns_queries_total{rcode="SERVFAIL", instance="a"}', values: 0+1x60}
      - {series: 'lictor_dns_queries_total{rcode="NOERROR", instance="a"}', values: 0+1000x60}
      - {series: 'lictor_dns_shed_total{instance="a"}', values: 3x60}
      - {series: 'lictor_replica_age{instance="c"}', values: 11x60}
      - {series: 'consul_client_rpc_failed{instance="c"}', values: 2x60}
      - {series: 'lictor_agent_blocked_registrations{instance="a"}', values: 0x60}
      - {series: 'lictor_agent_sync_failures_total{instance="a"}', values: 1x60}
      - {series: 'consul_agent_tls_cert_expiry{instance="a"}', values: 2000000-30x60}
      - {series: 'process_open_fds{job="lictor", instance="a"}', values: 100x60}
      - {series: 'process_max_fds{job="lictor", instance="a"}', values: 1024x60}
    promql_expr_test:
      - {expr: 'ALERTS unless ALERTS{alertstate="pending", kind="server_unhealthy"}', eval_time: 30m, exp_samples: []}

  - name: each alert fires
    interval: 30s
    input_series:
      - {series: 'up{job="lictor", instance="a"}', values: 0x60}
      - {series: 'lictor_problems{job="lictor", kind="disk_full", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="role_holders", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="dns_token_invalid", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="read_replica_votes", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="replica_near_limit", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="replica_lags", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="certificate_expired", instance="a"}', values: 1x60}
      - {series: 'lictor_problems{job="lictor", kind="certificate_not_renewed", instance="a"}', values: 1x60}
      - {series: 'consul_autopilot_healthy{job="lictor", instance="a"}', values: 0x60}
      - {series: 'consul_server_isLeader{job="lictor", instance="a"}', values: 0x60}
      - {series: 'consul_raft_state_leader{job="lictor", instance="a"}', values: 0+1x60}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="healthy", instance="a"}', values: 0x60}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="healthy", instance="b"}', values: 0x60}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="failing", instance="a"}', values: 2x60}
      - {series: 'lictor_service_instances{service="web", datacenter="dc1", status="failing", instance="b"}', values: 2x60}
      - {series: 'lictor_raft_refused_total{reason="disk_full", instance="a"}', values: 0+1x60}
      - {series: 'lictor_raft_sync_sum{instance="a"}', values: 0+400x60}
      - {series: 'lictor_raft_sync_count{instance="a"}', values: 0+10x60}
      - {series: 'lictor_members_unconfirmed{job="lictor", instance="a"}', values: 5x60}
      - {series: 'lictor_members{job="lictor", status="failed", instance="a"}', values: 1x60}
      - {series: 'lictor_dns_queries_total{rcode="SERVFAIL", instance="a"}', values: 0+20x60}
      - {series: 'lictor_dns_queries_total{rcode="NOERROR", instance="a"}', values: 0+1000x60}
      - {series: 'lictor_dns_shed_total{instance="a"}', values: 0+1x60}
      - {series: 'lictor_replica_age{instance="c"}', values: 0+30x60}
      - {series: 'consul_client_rpc_failed{instance="c"}', values: 0+1x60}
      - {series: 'lictor_agent_blocked_registrations{instance="a"}', values: 1x60}
      - {series: 'lictor_agent_sync_failures_total{instance="a"}', values: 0+1x60}
      - {series: 'consul_agent_tls_cert_expiry{instance="a"}', values: 900000-30x60}
      - {series: 'process_open_fds{job="lictor", instance="a"}', values: 1000x60}
      - {series: 'process_max_fds{job="lictor", instance="a"}', values: 1024x60}
    promql_expr_test:
      # Both servers report the same service, which causes one alert.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ServiceDown"}', value: 1}
          - {labels: '{alertname="ServiceInstancesFail"}', value: 1}
          - {labels: '{alertname="ServiceRoleFails"}', value: 1}
          - {labels: '{alertname="LictorAgentDown"}', value: 1}
          - {labels: '{alertname="LictorNoLeader"}', value: 1}
          - {labels: '{alertname="LictorLeaderChanges"}', value: 1}
          - {labels: '{alertname="LictorWritesFail"}', value: 1}
          - {labels: '{alertname="LictorDiskSlow"}', value: 1}
          - {labels: '{alertname="LictorMassFailure"}', value: 1}
          - {labels: '{alertname="LictorMembersFailed"}', value: 1}
          - {labels: '{alertname="LictorDnsFails"}', value: 1}
          - {labels: '{alertname="LictorDnsOverloaded"}', value: 1}
          - {labels: '{alertname="LictorReplicaOutdated"}', value: 1}
          - {labels: '{alertname="LictorServerUnreachable"}', value: 1}
          - {labels: '{alertname="LictorRegistrationBlocked"}', value: 1}
          - {labels: '{alertname="LictorRegistrationFails"}', value: 1}
          - {labels: '{alertname="LictorCertificateExpires"}', value: 1}
          - {labels: '{alertname="LictorFilesRunOut"}', value: 1}
          - {labels: '{alertname="LictorServersUnhealthy"}', value: 1}
          - {labels: '{alertname="LictorDiskFull"}', value: 1}
          - {labels: '{alertname="LictorWorkFails"}', value: 1}
          - {labels: '{alertname="LictorReplicaNearLimit"}', value: 1}
          - {labels: '{alertname="LictorReplicaLags"}', value: 1}
          - {labels: '{alertname="LictorCertificateExpired"}', value: 1}
          - {labels: '{alertname="LictorCertificateNotRenewed"}', value: 1}
    alert_rule_test:
      - alertname: ServiceDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: dc1, service: web}
            exp_annotations:
              summary: web has no healthy instance in dc1
              runbook: docs/operate/monitoring.md#health-of-services

  # A name has no answer, although an instance is healthy.
  - interval: 30s
    input_series:
      - {series: 'lictor_service_instances{datacenter="dc1", service="db", status="healthy"}', values: 2x10}
      - {series: 'lictor_service_down{instance="a", datacenter="dc1", service="db", reason="no primary"}', values: 1x10}
      - {series: 'lictor_service_down{instance="b", datacenter="dc1", service="db", reason="no primary"}', values: 1x10}
    alert_rule_test:
      - alertname: ServiceDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, datacenter: dc1, service: db}
            exp_annotations:
              summary: db is down in dc1; no primary
              runbook: docs/operate/monitoring.md#health-of-services
