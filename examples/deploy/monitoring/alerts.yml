# Alert rules for Prometheus. registry/docs/monitoring.md has the remedy for each.
#
# Page for `severity: critical`. Those alerts are about the registry itself, never about a service.
#
# They expect one job for each cluster, with a name that begins with `registry`, and the target
# labels `datacenter` and `role`, as in prometheus.yml. The runbook links lead to `make docs-serve`:
# replace their beginning with the address of your copy of the manual.

groups:
  - name: registry-cluster
    rules:
      # Every server knows whether there is a leader, so a leader that cannot be scraped is no alarm.
      - alert: RegistryNoLeader
        expr: max by (job, datacenter) (consul_server_hasLeader{job=~"registry.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Datacenter {{ $labels.datacenter }} has no leader. Writes fail.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrynoleader

      # Without any server, the alert above has no data. Service discovery may also have removed the
      # targets; then their last values count for an hour.
      - alert: RegistryServersDown
        expr: |
          count by (job, datacenter) (
            up{job=~"registry.*", role="server"} == 0
            or last_over_time(consul_server_hasLeader{job=~"registry.*"}[1h])
          )
          unless max by (job, datacenter) (consul_server_hasLeader{job=~"registry.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No server of datacenter {{ $labels.datacenter }} answers Prometheus.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryserversdown

      # A follower repeats its leader's value, or has NaN, which `max` ignores.
      - alert: RegistryNoFailureTolerance
        expr: |
          max by (job, datacenter) (consul_autopilot_failure_tolerance{job=~"registry.*"}) < 1
          and max by (job, datacenter) (consul_server_hasLeader{job=~"registry.*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Datacenter {{ $labels.datacenter }} stops if one more server fails.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrynofailuretolerance

      - alert: RegistryServerUnhealthy
        expr: |
          max by (job, datacenter) (consul_autopilot_healthy{job=~"registry.*"}) == 0
          and max by (job, datacenter) (consul_server_hasLeader{job=~"registry.*"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A server of datacenter {{ $labels.datacenter }} is down, cut off or behind.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryserverunhealthy

      - alert: RegistryServersDiffer
        expr: max by (job, datacenter) (consul_state_differing_servers{job=~"registry.*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: The servers of datacenter {{ $labels.datacenter }} do not have the same state.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryserversdiffer

      # Each server reports the findings of all. The checks that are left out have alerts of their own.
      - alert: RegistrySelfCheckFails
        expr: max by (job, datacenter, check) (consul_findings{job=~"registry.*", severity="critical", check!="certificates"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The self-check {{ $labels.check }} fails in datacenter {{ $labels.datacenter }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryselfcheckfails

      - alert: RegistrySelfCheckWarns
        expr: |
          max by (job, datacenter, check) (
            consul_findings{job=~"registry.*", severity!="critical", check!~"certificates|disk|log-engine|servers"}
          ) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The self-check {{ $labels.check }} warns, or has no result, in datacenter {{ $labels.datacenter }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryselfcheckwarns

      # It does not page, because a slow start or a deployment looks the same. A server without a leader
      # may have an old state. The last line is for a token without service:read.
      - alert: RegistryServiceDown
        expr: |
          max by (job, datacenter, service) (
            consul_catalog_instances{job=~"registry.*", state=~"passing|warning"}
            and on (job, instance) consul_server_hasLeader{job=~"registry.*"} == 1
          ) == 0
          and max by (job, datacenter, service) (consul_catalog_instances{job=~"registry.*", state="critical"}) > 0
          or on (job, datacenter) min by (job, datacenter) (consul_catalog_services_down{job=~"registry.*"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A service in datacenter {{ $labels.datacenter }} has no healthy instance{{ with $labels.service }} ({{ . }}){{ end }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryservicedown

      # A leader that is stopped hands over without a timeout, so a rolling restart is no alarm.
      - alert: RegistryLeaderUnstable
        expr: |
          sum by (job, datacenter) (increase(consul_raft_state_leader{job=~"registry.*"}[15m])) > 3.5
          and sum by (job, datacenter) (increase(consul_raft_transition_heartbeat_timeout{job=~"registry.*"}[15m])) > 3.5
        labels: {severity: warning}
        annotations:
          summary: Datacenter {{ $labels.datacenter }} keeps losing its leader.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryleaderunstable

      # Gossip also sees the agents that Prometheus does not scrape.
      - alert: RegistryMembersFailed
        expr: min by (job, datacenter) (consul_members_failed{job=~"registry.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Failed agents in datacenter {{ $labels.datacenter }}: {{ $value }}."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrymembersfailed

  - name: registry-servers
    rules:
      - alert: RegistryServerBehind
        expr: consul_raft_last_index{job=~"registry.*"} - consul_raft_applied_index{job=~"registry.*"} > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not applied {{ $value }} entries of its log."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryserverbehind

      - alert: RegistryDiskFilling
        expr: |
          consul_host_disk_used_percent{job=~"registry.*"} > 85
          or consul_host_disk_inodes_percent{job=~"registry.*"} > 85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is {{ $value | printf "%.0f" }}% full. A full disk stops a server.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrydiskfilling

      # If no server can use the engine, RegistryNoLeader fires too.
      - alert: RegistryEngineUnavailable
        expr: consul_log_engine_available{job=~"registry.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the log engine."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryengineunavailable

      - alert: RegistryEngineServerStopped
        expr: consul_log_engine_serving{job=~"registry.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped answering, because its data is wrong or outdated."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryengineserverstopped

      - alert: RegistryEngineUnsafe
        expr: max by (job, datacenter) (consul_log_engine_warnings{job=~"registry.*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The log engine of datacenter {{ $labels.datacenter }} has an unsafe set-up.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryengineunsafe

  - name: registry-agents
    rules:
      - alert: RegistryAgentDown
        expr: up{job=~"registry.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryagentdown

      # With another job name or another `metrics_prefix`, most alerts could never fire.
      - alert: RegistryMetricsMissing
        expr: |
          (up{job=~"registry.*"} == 1 unless on (job, instance) consul_version{job=~"registry.*"})
          or absent(up{job=~"registry.*"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The registry's alerts get no metrics{{ with $labels.instance }} from {{ . }}{{ end }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrymetricsmissing

      # Without a leader all agents fail, and one alert is enough. Short trouble leaves the range of
      # 5 minutes before the 10 are over.
      - alert: RegistryAgentCutOff
        expr: |
          increase(consul_client_rpc_failed{job=~"registry.*"}[5m]) > 0
          and on (job, datacenter) max by (job, datacenter) (consul_server_hasLeader{job=~"registry.*"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Calls of {{ $labels.instance }} to the servers keep failing.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryagentcutoff

      - alert: RegistryChecksLate
        expr: increase(consul_agent_checks_late{job=~"registry.*"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded, and runs its checks late."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrycheckslate

      - alert: RegistryFilesRunningOut
        expr: process_open_fds{job=~"registry.*"} / process_max_fds{job=~"registry.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files."
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryfilesrunningout

      - alert: RegistryPluginFailing
        expr: sum by (job, datacenter, instance, plugin) (increase(consul_plugin_errors{job=~"registry.*"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The plugin {{ $labels.plugin }} keeps failing on {{ $labels.instance }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrypluginfailing

      # The agent says when it is time: a certificate of `auto_encrypt` never has more than 72 hours.
      - alert: RegistryCertificateExpiring
        expr: consul_agent_tls_cert_expiry{job=~"registry.*"} and consul_agent_tls_cert_expiring{job=~"registry.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrycertificateexpiring

      - alert: RegistryAuthorityExpiring
        expr: |
          min by (job, datacenter) (
            consul_agent_tls_ca_expiry{job=~"registry.*"} and consul_agent_tls_ca_expiring{job=~"registry.*"} == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate authority of datacenter {{ $labels.datacenter }} expires in {{ $value | humanizeDuration }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryauthorityexpiring

      - alert: RegistryCertificateLastHours
        expr: |
          min by (job, datacenter) (consul_agent_tls_cert_expiry{job=~"registry.*"}) < 12 * 3600
          or min by (job, datacenter) (consul_agent_tls_ca_expiry{job=~"registry.*"}) < 12 * 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A certificate or authority in datacenter {{ $labels.datacenter }} has less than 12 hours left.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registrycertificatelasthours

  - name: registry-rollouts
    rules:
      # A server without a leader may have an old state.
      - alert: RegistryRolloutHeld
        expr: |
          max by (job, datacenter) (
            consul_release_held{job=~"registry.*"} and on (job, instance) consul_server_hasLeader{job=~"registry.*"} == 1
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A judge holds a rollout in datacenter {{ $labels.datacenter }}.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryrolloutheld

      - alert: RegistryReleaseTakenBack
        expr: time() - max by (job, datacenter) (consul_release_last_taken_back{job=~"registry.*"}) < 15 * 60
        labels: {severity: warning}
        annotations:
          summary: A release in datacenter {{ $labels.datacenter }} has failed or was not confirmed, and was rolled back.
          runbook_url: http://127.0.0.1:8000/monitoring.html#registryreleasetakenback
