{{- define "registry.tokenRules" -}}
{{- $name := include "registry.name" . -}}
# Also for the preStop hook and `registry status` in a server's pod.
server: |
  node_prefix "{{ $name }}-server-" { policy = "write" }
  node_prefix "" { policy = "read" }
  service_prefix "" { policy = "read" }
  agent_prefix "" { policy = "read" }
  operator = "read"
{{- if .Values.client.enabled }}
client: |
  node_prefix "{{ $name }}-client-" { policy = "write" }
  service_prefix "" { policy = "read" }
{{- end }}
dns: |
  node_prefix "" { policy = "read" }
  service_prefix "" { policy = "read" }
  query_prefix "" { policy = "read" }
{{- if .Values.monitoring.enabled }}
metrics: |
  service_prefix "" { policy = "read" }
  agent_prefix "" { policy = "read" }
{{- end }}
{{- end }}

{{/* Takes (list $ NAME FLAG). */}}
{{- define "registry.tokensContainer" -}}
{{- $ := first . -}}
name: {{ index . 1 }}
{{ include "registry.containerDefaults" $ }}
args: [acl, token, ensure, -grace=1h, {{ last . | quote }}, /etc/registry/wanted/tokens.json]
env:
  - {name: REGISTRY_HTTP_ADDR, value: {{ include "registry.url" $ | quote }}}
  - {name: REGISTRY_HTTP_TOKEN_FILE, value: /etc/registry/tokens/management-token}
  {{- if $.Values.tls.enabled }}
  - {name: REGISTRY_CACERT, value: /etc/registry/tls/ca.crt}
  - {name: REGISTRY_TLS_SERVER_NAME, value: {{ include "registry.serverName" $ }}}
  {{- end }}
resources:
  requests: {cpu: 10m, memory: 64Mi}
  limits: {cpu: "1", memory: 256Mi}
volumeMounts:
  - {name: wanted, mountPath: /etc/registry/wanted, readOnly: true}
  - {name: tokens, mountPath: /etc/registry/tokens, readOnly: true}
  {{- if $.Values.tls.enabled }}
  - {name: tls, mountPath: /etc/registry/tls, readOnly: true}
  {{- end }}
{{- end }}

{{- if .Values.acl.enabled }}
{{- $name := include "registry.name" . }}
{{- $rules := include "registry.tokenRules" . | fromYaml }}
{{- $selector := include "registry.selector" (list $ "tokens") }}
{{- $wanted := list }}
{{- range $role, $text := $rules }}
{{- $file := printf "/etc/registry/tokens/%s-token" $role }}
{{- $wanted = append $wanted (dict "Name" (printf "%s-%s" $name $role) "SecretFile" $file "Rules" $text) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "registry.metadata" (list $ "tokens" "-tokens") | nindent 2 }}
data:
  tokens.json: |
    {{- toPrettyJson $wanted | nindent 4 }}
---
# It keeps running, because a restore replaces all tokens with those of the snapshot.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "registry.metadata" (list $ "tokens" "-tokens") | nindent 2 }}
spec:
  replicas: 1
  # Two pods with different rules or secrets would undo each other's writes.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (fromYaml $selector) .Values.server.podLabels | toYaml | nindent 8 }}
      annotations: {checksum/config: {{ toJson $wanted | sha256sum | quote }}}
    spec:
      {{- include "registry.podDefaults" . | nindent 6 }}
      {{- include "registry.scheduling" .Values.server | nindent 6 }}
      automountServiceAccountToken: false
      # So the pod is ready, and `helm --wait` returns, only when the tokens exist.
      initContainers:
        - {{ include "registry.tokensContainer" (list $ "create" "-wait=10m") | indent 10 | trim }}
      containers:
        - {{ include "registry.tokensContainer" (list $ "watch" "-watch") | indent 10 | trim }}
      volumes:
        - name: wanted
          configMap: {name: {{ $name }}-tokens}
        - name: tokens
          secret:
            secretName: {{ include "registry.secretName" . | quote }}
            defaultMode: 288  # 0440
            items:
              {{- range append (keys $rules | sortAlpha) "management" }}
              - {key: {{ . }}-token, path: {{ . }}-token}
              {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "registry.tlsSecretName" (list $ "server") | quote }}
            items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
{{- end }}
