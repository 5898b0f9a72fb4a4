{{- /* Gives agents some rules. Takes (list $ PURPOSE NAMESPACE ROLE RULES); "*" is all namespaces. */}}
{{- define "registry.grant" }}
{{- $ := first . }}{{ $namespace := index . 2 }}{{ $role := index . 3 }}
{{- $kind := ternary "ClusterRole" "Role" (eq $namespace "*") }}
{{- /* Releases in different namespaces may have the same name. */}}
{{- $name := printf "%s:%s:%s" $.Release.Namespace (include "registry.name" $) (index . 1) }}
{{- $metadata := dict "name" $name "labels" (include "registry.labels" (list $ $role) | fromYaml) }}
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
    name: {{ include "registry.name" $ }}-{{ $role }}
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

{{- /* The preStop hook reads its workload. Takes (list KIND NAME). */}}
{{- define "registry.hookRules" -}}
- apiGroups: [apps]
  resources: [{{ first . | lower }}s]
  resourceNames: [{{ last . }}]
  verbs: [get]
{{- end }}

{{- $name := include "registry.name" . }}
{{- $servers := list (include "registry.serverKind" .) (printf "%s-server" $name) }}
{{- include "registry.grant" (list $ "hook" .Release.Namespace "server" (include "registry.hookRules" $servers)) }}
{{- if .Values.client.enabled }}
{{- $clients := list "DaemonSet" (printf "%s-client" $name) }}
{{- include "registry.grant" (list $ "client-hook" .Release.Namespace "client" (include "registry.hookRules" $clients)) }}
{{- end }}
{{- if .Values.kubernetes.login.enabled }}
{{- include "registry.grant" (list $ "login" "*" "server" (include "registry.loginRules" $)) }}
{{- end }}
{{- if .Values.kubernetes.sync.enabled }}
{{- range .Values.kubernetes.sync.namespaces }}
{{- include "registry.grant" (list $ "sync" . "server" (include "registry.syncRules" $)) }}
{{- end }}
{{- end }}
