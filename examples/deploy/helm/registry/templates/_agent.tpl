{{/* What servers and client agents share. Each template takes (list $ ROLE). */}}

{{/*
The agent's configuration files. They are annotations of its pod, and so change only with the pod.
From a ConfigMap, a running agent would get the keys of the next version, and could not restart.
*/}}
{{- define "registry.config" -}}
{{- $ := first . }}{{ $role := last . }}{{ $values := $.Values -}}
{{- $servers := printf "%s-server.%s.svc.%s" (include "registry.name" $) $.Release.Namespace $values.clusterDomain -}}
{{- $config := dict
  "datacenter" $values.datacenter
  "domain" $values.domain
  "retry_join" (list $servers)
  "retry_interval" "5s"
  "auto_reload_config" true
  "ports" (dict "serf_wan" -1)
-}}
{{- if $values.acl.enabled -}}
  {{- $_ := set $config "acl" (dict "enabled" true "default_policy" "deny") -}}
{{- end -}}
{{- if $values.tls.enabled -}}
  {{- /* HTTPS needs no client certificate: the kubelet has none, and tokens identify callers. */ -}}
  {{- $_ := set $config "tls" (dict
    "defaults" (dict
      "ca_file" "/etc/registry/tls/ca.crt"
      "cert_file" "/etc/registry/tls/tls.crt"
      "key_file" "/etc/registry/tls/tls.key")
    "internal_rpc" (dict "verify_incoming" true "verify_outgoing" true "verify_server_hostname" true))
  -}}
  {{- $_ := set $config.ports "https" 8501 -}}
  {{- $_ := set $config "addresses" (dict "http" "127.0.0.1") -}}
{{- end -}}
{{- if eq $role "server" -}}
  {{- $config = merge $config (include "registry.serverConfig" $ | fromYaml) -}}
{{- end -}}
10-chart.json: |
  {{- toPrettyJson $config | nindent 2 }}
{{- with (get $values $role).extraConfig }}
20-extra.json: |
  {{- toPrettyJson . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The protections that the values turn off, or nothing. An agent that has run with a protection needs
an explicit "off" to start without it. The agent reads this file first, so any other file overrides it.
*/}}
{{- define "registry.off" -}}
{{- $values := (first .).Values }}{{ $off := dict -}}
{{- if not $values.acl.enabled -}}
  {{- $_ := set $off "acl" (dict "enabled" false) -}}
{{- end -}}
{{- if not $values.tls.enabled -}}
  {{- /* In `defaults`, so that each way to turn on TLS overrides it. */ -}}
  {{- $_ := set $off "tls" (dict
    "defaults" (dict "verify_incoming" false "verify_outgoing" false "verify_server_hostname" false))
  -}}
{{- end -}}
{{- with $off }}{{ toPrettyJson . }}{{ end -}}
{{- end }}

{{- define "registry.serverConfig" -}}
server: true
ui_config: {enabled: true}
{{- if .Values.acl.enabled }}
secrets: {key_file: /etc/registry/keys/secrets-key}
{{- end }}
{{- if eq .Values.logEngine "postgres" }}
log_engine: postgres
# The pod never returns, so it gives up its vote.
leave_on_terminate: true
{{- end }}
{{- $sync := .Values.kubernetes.sync }}
{{- if or $sync.enabled .Values.backup.enabled (eq .Values.logEngine "postgres") }}
plugins:
  settings:
    {{- if eq .Values.logEngine "postgres" }}
    postgres:
      url: {{ quote .Values.postgres.url }}
      {{- if .Values.postgres.caSecret.name }}
      ca_file: /etc/registry/postgres/ca.crt
      {{- end }}
    {{- end }}
    {{- if .Values.backup.enabled }}
    {{- $directory := ternary "/consul/data/backups" "/backups" (empty .Values.backup.existingClaim) }}
    backup: {{ merge (deepCopy .Values.backup.settings) (dict "directory" $directory) | toJson }}
    {{- end }}
    {{- if $sync.enabled }}
    kubernetes-sync: {{ merge (dict "namespaces" $sync.namespaces) $sync.settings | toJson }}
    {{- end }}
{{- end }}
{{- end }}

{{- define "registry.podMetadata" -}}
{{- $own := get (first .).Values (last .) -}}
labels:
  {{- merge (include "registry.selector" . | fromYaml) $own.podLabels | toYaml | nindent 2 }}
annotations:
  {{- $ours := dict "kubectl.kubernetes.io/default-container" "registry" }}
  {{- range $file, $text := include "registry.config" . | fromYaml }}
  {{- $_ := set $ours (printf "config/%s" $file) $text }}
  {{- end }}
  {{- with include "registry.off" . }}
  {{- $_ := set $ours "config/off.json" . }}
  {{- end }}
  {{- merge $ours $own.podAnnotations | toYaml | nindent 2 }}
{{- end }}

{{/* The init container. It writes keys and tokens to a file, so no lasting process has them in its environment. */}}
{{- define "registry.configure" -}}
{{- $ := first . }}{{ $role := last . -}}
name: configure
{{ include "registry.containerDefaults" $ }}
{{- if eq $role "server" }}
args: ["true"]
{{- else }}
# The next pod on this node is the same agent, also without its data.
args:
  - python3
  - -c
  - |
    import json, uuid
    with open("/consul/config/node.json", "w") as file:
        name = "{{ include "registry.name" $ }}-client-$(NODE_NAME)"
        json.dump({"node_name": name, "node_id": str(uuid.uuid5(uuid.NAMESPACE_DNS, name))}, file)
{{- end }}
env:
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
  {{- include "registry.secretVariable" (list $ "GOSSIP_KEY" "gossip-key") | nindent 2 }}
  {{- $secrets := dict "encrypt" "$(GOSSIP_KEY)" }}
  {{- if $.Values.acl.enabled }}
  {{- $tokens := dict "agent" "$(AGENT_TOKEN)" "dns" "$(DNS_TOKEN)" }}
  {{- include "registry.secretVariable" (list $ "AGENT_TOKEN" (printf "%s-token" $role)) | nindent 2 }}
  {{- include "registry.secretVariable" (list $ "DNS_TOKEN" "dns-token") | nindent 2 }}
  {{- if eq $role "server" }}
  {{- /* The leader needs it after the restore of another cluster's snapshot. */}}
  {{- include "registry.secretVariable" (list $ "MANAGEMENT_TOKEN" "management-token") | nindent 2 }}
  {{- include "registry.secretVariable" (list $ "RECOVERY_TOKEN" "recovery-token") | nindent 2 }}
  {{- $_ := set $tokens "initial_management" "$(MANAGEMENT_TOKEN)" }}
  {{- $_ := set $tokens "agent_recovery" "$(RECOVERY_TOKEN)" }}
  {{- end }}
  {{- $_ := set $secrets "acl" (dict "tokens" $tokens) }}
  {{- end }}
  # The kubelet fills in the variables, and the entrypoint writes this to /consul/config.
  - name: CONSUL_LOCAL_CONFIG
    value: {{ toJson $secrets | squote }}
resources: {{ toJson (get $.Values $role).resources }}
volumeMounts:
  - {name: local-config, mountPath: /consul/config}
{{- end }}

{{/* The container, without its probes for start and readiness. */}}
{{- define "registry.agent" -}}
{{- $ := first . }}{{ $role := last . }}{{ $values := $.Values }}{{ $own := get $values $role -}}
{{- $isServer := eq $role "server" }}{{ $usesPostgres := and $isServer (eq $values.logEngine "postgres") -}}
name: registry
{{ include "registry.containerDefaults" $ }}
args:
  - agent
  {{- if include "registry.off" . }}
  - -config-dir=/consul/config
  {{- end }}
  - -config-dir=/etc/registry/config
  {{- /* For the preStop hook. */}}
  - -pid-file=/tmp/agent.pid
  {{- if $isServer }}
  - -node=$(POD_NAME)
  {{- end }}
  - -node-meta=kubernetes-node:$(NODE_NAME)
  - -bind=$(POD_IP)
  - -client=127.0.0.1 $(POD_IP)
env:
  - {name: HOME, value: /tmp}
  {{- if include "registry.off" . }}
  {{- /* The entrypoint puts this directory before those in `args`, in place of /consul/config. */}}
  - {name: CONSUL_CONFIG_DIR, value: /etc/registry/off}
  {{- end }}
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
  {{- if and $isServer $values.acl.enabled }}
  {{- /* For the command line: in the preStop hook, and after `kubectl exec`. */}}
  {{- include "registry.secretVariable" (list $ "REGISTRY_HTTP_TOKEN" "server-token") | nindent 2 }}
  {{- end }}
  {{- if and $usesPostgres $values.postgres.passwordSecret.name }}
  - name: PGPASSWORD
    valueFrom:
      secretKeyRef: {{ toJson $values.postgres.passwordSecret }}
  {{- end }}
  {{- with $own.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
ports:
  - {name: api, containerPort: {{ include "registry.port" $ }}}
  - {name: dns-udp, containerPort: 8600, protocol: UDP}
  - {name: dns-tcp, containerPort: 8600, protocol: TCP}
  - {name: gossip-udp, containerPort: 8301, protocol: UDP}
  - {name: gossip-tcp, containerPort: 8301, protocol: TCP}
  {{- if $isServer }}
  - {name: rpc, containerPort: 8300}
  {{- end }}
# It never depends on other agents: a restart in an outage would lose the stale answers.
livenessProbe:
  {{- include "registry.probe" (list $ "/v1/agent/version") | nindent 2 }}
  periodSeconds: 10
  failureThreshold: 6
resources: {{ toJson $own.resources }}
volumeMounts:
  - {name: data, mountPath: /consul/data}
  - {name: local-config, mountPath: /consul/config}
  - {name: tmp, mountPath: /tmp}
  - {name: config, mountPath: /etc/registry/config, readOnly: true}
  {{- if include "registry.off" . }}
  - {name: protections-off, mountPath: /etc/registry/off, readOnly: true}
  {{- end }}
  {{- if $values.tls.enabled }}
  - {name: tls, mountPath: /etc/registry/tls, readOnly: true}
  {{- end }}
  {{- if and $isServer $values.acl.enabled }}
  - {name: keys, mountPath: /etc/registry/keys, readOnly: true}
  {{- end }}
  {{- if and $usesPostgres $values.postgres.caSecret.name }}
  - {name: postgres, mountPath: /etc/registry/postgres, readOnly: true}
  {{- end }}
  - {name: hook, mountPath: /etc/registry/hook, readOnly: true}
  {{- if and $isServer $values.backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- with $own.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "registry.volumes" -}}
{{- $ := first . }}{{ $role := last . }}{{ $values := $.Values -}}
{{- $isServer := eq $role "server" }}{{ $usesPostgres := and $isServer (eq $values.logEngine "postgres") -}}
- {name: local-config, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- {name: tmp, emptyDir: {}}
{{- if and (not $isServer) $values.client.hostPath }}
- name: data
  hostPath:
    path: {{ printf "%s/%s/%s" $values.client.hostPath $.Release.Namespace (include "registry.name" $) | quote }}
    type: DirectoryOrCreate
{{- else if or (not $isServer) $usesPostgres }}
- {name: data, emptyDir: {}}
{{- end }}
- name: config
  projected:
    sources:
      - downwardAPI:
          items:
            {{- range $file, $_ := include "registry.config" . | fromYaml }}
            - {path: {{ $file }}, fieldRef: {fieldPath: "metadata.annotations['config/{{ $file }}']"}}
            {{- end }}
      {{- if $isServer }}
      - configMap:
          name: {{ include "registry.name" $ }}-server
          items: [{key: 15-size.json, path: 15-size.json}]
      {{- end }}
{{- if include "registry.off" . }}
- name: protections-off
  downwardAPI:
    items: [{path: off.json, fieldRef: {fieldPath: "metadata.annotations['config/off.json']"}}]
{{- end }}
{{- if $values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "registry.tlsSecretName" . | quote }}
    defaultMode: 288  # 0440
{{- end }}
{{- if and $isServer $values.acl.enabled }}
- name: keys
  secret:
    secretName: {{ include "registry.secretName" $ | quote }}
    defaultMode: 288
    items: [{key: secrets-key, path: secrets-key}, {key: recovery-token, path: recovery-token}]
{{- end }}
{{- if and $usesPostgres $values.postgres.caSecret.name }}
- name: postgres
  secret:
    secretName: {{ quote $values.postgres.caSecret.name }}
    items: [{key: {{ quote $values.postgres.caSecret.key }}, path: ca.crt}]
{{- end }}
- name: hook
  configMap: {name: {{ include "registry.name" $ }}-hook}
{{- if and $isServer $values.backup.existingClaim }}
- name: backups
  persistentVolumeClaim: {claimName: {{ quote $values.backup.existingClaim }}}
{{- end }}
{{- with (get $values $role).extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Takes (list $ PATH). */}}
{{- define "registry.probe" -}}
httpGet: {path: {{ last . }}, port: api, scheme: {{ include "registry.scheme" (first .) | upper }}}
timeoutSeconds: 5
{{- end }}
