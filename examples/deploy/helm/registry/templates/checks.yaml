{{- /* Refuses what the schema cannot see: rules between values, and changes that would lose data. */}}
{{- $name := include "registry.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tls }}
{{- $replicas := int .Values.server.replicas }}

{{- if not .Values.image.repository }}
{{- fail "image.repository is required: build examples/docker-compose/Dockerfile, and push it to a registry that your cluster can reach" }}
{{- end }}
{{- if eq .Values.logEngine "postgres" }}
  {{- if not .Values.postgres.url }}
  {{- fail "postgres.url is required with logEngine=postgres" }}
  {{- end }}
  {{- if regexMatch "^[^/]*//[^/@]*:[^/@]*@|[?&]password=" .Values.postgres.url }}
  {{- fail "postgres.url goes into a ConfigMap, so it must have no password: use postgres.passwordSecret" }}
  {{- end }}
  {{- if and .Values.backup.enabled (not .Values.backup.existingClaim) }}
  {{- fail "backup.existingClaim is required with logEngine=postgres: the servers have no volumes" }}
  {{- end }}
  {{- if lt $replicas 2 }}
  {{- fail "server.replicas must be at least 2 with logEngine=postgres: a replacement needs a running server to join" }}
  {{- end }}
{{- else if .Values.postgres.url }}
{{- fail "postgres.url has no effect without logEngine=postgres" }}
{{- else if eq (mod $replicas 2) 0 }}
{{- fail "server.replicas must be odd with logEngine=raft: an even number survives no more failures than one less" }}
{{- end }}
{{- if and (not $tls.enabled) (or $tls.existingServerSecret $tls.existingClientSecret) }}
{{- fail "tls.existingServerSecret and tls.existingClientSecret have no effect without tls.enabled" }}
{{- end }}
{{- if and .Values.client.enabled (ne (empty $tls.existingServerSecret) (empty $tls.existingClientSecret)) }}
{{- fail "set both tls.existingServerSecret and tls.existingClientSecret, or neither: they need one authority" }}
{{- end }}
{{- with .Values.kubernetes }}
  {{- if and .login.enabled (not $.Values.acl.enabled) }}
  {{- fail "kubernetes.login.enabled needs acl.enabled" }}
  {{- end }}
  {{- if and .sync.enabled (or (not .sync.namespaces) (and (has "*" .sync.namespaces) (rest .sync.namespaces))) }}
  {{- fail "kubernetes.sync.namespaces must have the names of namespaces, or only \"*\"" }}
  {{- end }}
  {{- if hasKey .sync.settings "namespaces" }}
  {{- fail "kubernetes.sync.settings.namespaces gives no permissions: use kubernetes.sync.namespaces" }}
  {{- end }}
{{- end }}
{{- range $role := list "server" "client" }}
  {{- range list "server" "bootstrap" "bootstrap_expect" "datacenter" "domain" "log_engine" "node_name" "node_id" "data_dir" "encrypt" }}
    {{- if hasKey (get $.Values $role).extraConfig . }}
    {{- fail (printf "%s.extraConfig.%s is managed by the chart: remove it, and see values.yaml" $role .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and .Values.dns.corednsCustom (not (include "registry.dnsAddresses" .)) }}
{{- fail "dns.corednsCustom needs dns.clusterIPs: ready, fallback, and with client agents also client" }}
{{- end }}

{{- /* With a cluster, even an empty list has fields. */}}
{{- $generates := or (not .Values.secrets.existingSecret) (and $tls.enabled (not $tls.existingServerSecret)) }}
{{- if and $generates (not .Values.secrets.generateOffline) (not (lookup "v1" "ServiceAccount" $namespace "")) }}
{{- fail "Helm cannot see the cluster, so each rendering would replace the keys and tokens. For GitOps, set secrets.existingSecret and tls.existingServerSecret. To only read the manifests, set secrets.generateOffline=true" }}
{{- end }}

{{- with lookup "v1" "ConfigMap" $namespace (printf "%s-server" $name) }}
  {{- $running := get .data "10-chart.json" | fromJson }}
  {{- $engine := $running.log_engine | default "raft" }}
  {{- if ne $engine $.Values.logEngine }}
  {{- fail (printf "logEngine must stay %s: the new servers would start empty. Install another release, and restore a snapshot there" $engine) }}
  {{- end }}
  {{- range $key := list "datacenter" "domain" }}
    {{- if ne (get $running $key) (get $.Values $key) }}
    {{- fail (printf "%s must stay %s: install another release, and restore a snapshot there" $key (get $running $key)) }}
    {{- end }}
  {{- end }}
  {{- if not (or $.Values.secrets.existingSecret (lookup "v1" "Secret" $namespace (printf "%s-secrets" $name))) }}
  {{- fail (printf "the Secret %s-secrets is missing, and new keys would not fit the running cluster: restore it, or set secrets.existingSecret" $name) }}
  {{- end }}
{{- end }}
