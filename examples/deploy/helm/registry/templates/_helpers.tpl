{{/* The prefix of all names. It leaves room for the suffixes of pods. */}}
{{- define "registry.name" -}}
{{- $name := ternary .Release.Name (printf "%s-registry" .Release.Name) (contains "registry" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 39 | trimSuffix "-" -}}
{{- end }}

{{/* These two take (list $ COMPONENT). */}}
{{- define "registry.selector" -}}
app.kubernetes.io/name: registry
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "registry.labels" -}}
{{ include "registry.selector" . }}
{{- with first . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}
{{- end }}

{{/* The name, namespace and labels of an object. Takes (list $ COMPONENT SUFFIX). */}}
{{- define "registry.metadata" -}}
name: {{ include "registry.name" (first .) }}{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "registry.labels" (initial .) | nindent 2 }}
{{- end }}

{{- define "registry.serverKind" -}}
{{ ternary "StatefulSet" "Deployment" (eq .Values.logEngine "raft") }}
{{- end }}

{{- define "registry.secretName" -}}
{{ .Values.secrets.existingSecret | default (printf "%s-secrets" (include "registry.name" .)) }}
{{- end }}

{{/* Takes (list $ ROLE). */}}
{{- define "registry.tlsSecretName" -}}
{{- $tls := (first .).Values.tls -}}
{{- $existing := ternary $tls.existingServerSecret $tls.existingClientSecret (eq (last .) "server") -}}
{{ $existing | default (printf "%s-%s-tls" (include "registry.name" (first .)) (last .)) }}
{{- end }}

{{/* Agents accept only a certificate with this name as a server's. */}}
{{- define "registry.serverName" -}}
server.{{ .Values.datacenter }}.{{ .Values.domain }}
{{- end }}

{{- define "registry.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "registry.port" -}}
{{ ternary 8501 8500 .Values.tls.enabled }}
{{- end }}

{{- define "registry.url" -}}
{{ include "registry.scheme" . }}://{{ include "registry.name" . }}.{{ .Release.Namespace }}.svc:{{ include "registry.port" . }}
{{- end }}

{{/* What all pods share. */}}
{{- define "registry.podDefaults" -}}
# Variables of a Service called "registry" would look like settings of the command line.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes the values of a role. */}}
{{- define "registry.scheduling" -}}
nodeSelector: {{ toJson .nodeSelector }}
tolerations: {{ toJson .tolerations }}
{{- with .priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "registry.containerDefaults" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A variable from the Secret of keys and tokens. Takes (list $ VARIABLE KEY). */}}
{{- define "registry.secretVariable" -}}
- name: {{ index . 1 }}
  valueFrom:
    secretKeyRef: {name: {{ include "registry.secretName" (first .) | quote }}, key: {{ last . }}}
{{- end }}

{{/* The addresses that CoreDNS tries, in order. Empty unless all of them are fixed. */}}
{{- define "registry.dnsAddresses" -}}
{{- $ips := .Values.dns.clusterIPs -}}
{{- $used := concat (ternary (list $ips.client) list .Values.client.enabled) (list $ips.ready $ips.fallback) -}}
{{- if not (has "" $used) }}{{ join " " $used }}{{ end -}}
{{- end }}

{{/* The block for CoreDNS. Takes (list $ ADDRESSES). */}}
{{- define "registry.stubDomain" -}}
{{ (first .).Values.domain }}:53 {
    errors
    forward . {{ last . }} {
        policy sequential
    }
}
{{- end }}
