{{- /* Gives the servers some rules. Takes (list $ PURPOSE NAMESPACE RULES); "*" is all namespaces. */}}
{{- define "registry.grant" }}
{{- $ := first . }}{{ $namespace := index . 2 }}
{{- $kind := ternary "ClusterRole" "Role" (eq $namespace "*") }}
{{- /* Releases in different namespaces may have the same name. */}}
{{- $name := printf "%s:%s:%s" $.Release.Namespace (include "registry.name" $) (index . 1) }}
{{- $metadata := dict "name" $name "labels" (include "registry.labels" (list $ "server") | fromYaml) }}
{{- if eq $kind "Role" }}{{ $_ := set $metadata "namespace" $namespace }}{{ end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  {{- last . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote $name }}}
subjects:
  - kind: ServiceAccount
    name: {{ include "registry.name" $ }}-server
    namespace: {{ quote $.Release.Namespace }}
{{- end }}

{{- define "registry.loginRules" -}}
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [""], resources: [serviceaccounts], verbs: [get]}
{{- end }}

{{- define "registry.syncRules" -}}
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
{{- end }}

{{- /* The preStop hook reads the wanted number of servers. */}}
{{- define "registry.hookRules" -}}
- apiGroups: [apps]
  resources: [{{ include "registry.serverKind" . | lower }}s]
  resourceNames: [{{ include "registry.name" . }}-server]
  verbs: [get]
{{- end }}

{{- include "registry.grant" (list $ "hook" .Release.Namespace (include "registry.hookRules" $)) }}
{{- if .Values.kubernetes.login.enabled }}
{{- include "registry.grant" (list $ "login" "*" (include "registry.loginRules" $)) }}
{{- end }}
{{- if .Values.kubernetes.sync.enabled }}
{{- range .Values.kubernetes.sync.namespaces }}
{{- include "registry.grant" (list $ "sync" . (include "registry.syncRules" $)) }}
{{- end }}
{{- end }}
