{{- /*
Each value is generated once. The keys, the tokens and the authority outlive `helm uninstall`, as the
volumes and the database do: the data is of no use without them.
*/}}
{{- $name := include "registry.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $tls := .Values.tls }}
{{- if not (or .Values.secrets.existingSecret (lookup "v1" "Secret" $namespace (printf "%s-secrets" $name))) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "registry.metadata" (list $ "secrets" "-secrets") | nindent 2 }}
  # Helm creates a hook, and then leaves it alone. So a rollback brings no replaced token or key back.
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data:
  {{- range list "gossip-key" "secrets-key" }}
  {{ . }}: {{ randBytes 32 | b64enc | quote }}
  {{- end }}
  {{- range list "management-token" "recovery-token" "server-token" "client-token" "dns-token" "metrics-token" }}
  {{ . }}: {{ uuidv4 | b64enc | quote }}
  {{- end }}
{{- end }}

{{- if and $tls.enabled (not $tls.existingServerSecret) }}
{{- $ca := dict }}
{{- with (lookup "v1" "Secret" $namespace (printf "%s-ca" $name)).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- $ca = genCAWithKey (printf "%s authority" $name) 3650 (genPrivateKey "ecdsa") }}
{{- end }}
---
# No pod mounts this Secret.
apiVersion: v1
kind: Secret
metadata:
  {{- include "registry.metadata" (list $ "secrets" "-ca") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}

{{- range $role := ternary (list "server" "client") (list "server") .Values.client.enabled }}
{{- $names := list "localhost" }}
{{- $services := list (printf "%s-%s" $name $role) }}
{{- if eq $role "server" }}
{{- $names = concat $names (list (include "registry.serverName" $)) $tls.extraNames }}
{{- $services = append $services $name }}
{{- end }}
{{- range $services }}
{{- $inNamespace := printf "%s.%s" . $namespace }}
{{- $names = concat $names (list . $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.svc.%s" $inNamespace $.Values.clusterDomain)) }}
{{- end }}
{{- $request := list $ca.Cert $names $tls.days | toJson | sha256sum }}
{{- $stored := lookup "v1" "Secret" $namespace (printf "%s-%s-tls" $name $role) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "registry.metadata" (list $ $role (printf "-%s-tls" $role)) | nindent 2 }}
  # The certificate is issued again if its authority, its names or its lifetime change.
  annotations: {checksum/request: {{ quote $request }}}
type: kubernetes.io/tls
data:
  {{- if eq $request (dig "metadata" "annotations" "checksum/request" "" $stored) }}
  {{- toYaml $stored.data | nindent 2 }}
  {{- else }}
  {{- $issued := genSignedCertWithKey (printf "%s-%s" $name $role) (list "127.0.0.1") $names (int $tls.days) $ca (genPrivateKey "ecdsa") }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
  {{- end }}
{{- end }}
{{- end }}
