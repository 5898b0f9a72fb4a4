{{- if .Values.monitoring.enabled }}
{{- $name := include "registry.name" . }}
{{- $job := printf "registry/%s/%s" .Release.Namespace $name }}
{{- $labels := dict "labels" .Values.monitoring.labels }}
{{- range $role := ternary (list "server" "client") (list "server") .Values.client.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- merge (include "registry.metadata" (list $ $role (printf "-%s" $role)) | fromYaml) $labels | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "registry.selector" (list $ $role) | nindent 6 }}
  endpoints:
    - port: {{ include "registry.scheme" $ }}
      scheme: {{ include "registry.scheme" $ }}
      path: /metrics
      interval: 15s
      honorLabels: true
      {{- if $.Values.acl.enabled }}
      authorization:
        credentials: {name: {{ include "registry.secretName" $ | quote }}, key: metrics-token}
      {{- end }}
      {{- if $.Values.tls.enabled }}
      tlsConfig:
        serverName: {{ ternary (include "registry.serverName" $) (printf "%s-client.%s.svc" $name $.Release.Namespace) (eq $role "server") }}
        ca:
          secret: {name: {{ include "registry.tlsSecretName" (list $ $role) | quote }}, key: ca.crt}
      {{- end }}
      relabelings:
        # Several Services have the servers, and each must be scraped once.
        - {action: keep, sourceLabels: [__meta_kubernetes_service_name], regex: {{ $name }}-{{ $role }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: datacenter, replacement: {{ quote $.Values.datacenter }}}
        - {action: replace, targetLabel: role, replacement: {{ $role }}}
      metricRelabelings:
        - {action: drop, sourceLabels: [__name__], regex: "consul_http_[A-Z]+_.*"}
---
{{- end }}
{{- /* The file is a link to examples/deploy/monitoring. Each release alerts only for its own job. */}}
{{- $rules := .Files.Get "files/alerts.yml" | replace `job=~"registry.*"` (printf "job=%q" $job) }}
{{- $rules = replace "http://127.0.0.1:8000" .Values.monitoring.manualURL $rules | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- merge (include "registry.metadata" (list $ "server" "") | fromYaml) $labels | toYaml | nindent 2 }}
spec:
  groups:
    {{- required "files/alerts.yml has no rules: check the chart out with symbolic links" $rules.groups | toYaml | nindent 4 }}
{{- end }}
