{{- if .Values.networkPolicy.enabled }}
{{- $labels := omit (include "registry.selector" (list $ "server") | fromYaml) "app.kubernetes.io/component" }}
{{- $release := dict "matchLabels" $labels }}
# Only incoming connections: health checks, logins and plugins may call any address.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "registry.metadata" (list $ "network" "") | nindent 2 }}
spec:
  podSelector: {{ toJson $release }}
  policyTypes: [Ingress]
  ingress:
    - from: [{podSelector: {{ toJson $release }}}]
    - ports: [{port: {{ include "registry.port" . }}, protocol: TCP}]
      {{- with .Values.networkPolicy.apiFrom }}
      from: {{ toJson . }}
      {{- end }}
    - ports: [{port: 8600, protocol: UDP}, {port: 8600, protocol: TCP}]
      {{- with .Values.networkPolicy.dnsFrom }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
