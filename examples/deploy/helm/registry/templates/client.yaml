{{- if .Values.client.enabled }}
{{- $role := list $ "client" }}
{{- $name := printf "%s-client" (include "registry.name" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "registry.metadata" (list $ "client" "-client") | nindent 2 }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "registry.metadata" (list $ "client" "-client") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "registry.selector" $role | nindent 6 }}
  template:
    metadata:
      {{- include "registry.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "registry.podDefaults" . | nindent 6 }}
      {{- include "registry.scheduling" .Values.client | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      initContainers:
        - {{ include "registry.configure" $role | indent 10 | trim }}
        {{- if .Values.client.hostPath }}
        {{- /* The kubelet creates the directory for root, and applies no fsGroup to it. */}}
        {{- $user := required "client.hostPath needs podSecurityContext.runAsUser" .Values.podSecurityContext.runAsUser }}
        {{- $container := include "registry.containerDefaults" . | fromYaml }}
        {{- $_ := set $container.securityContext "runAsUser" 0 }}
        {{- $_ := set $container.securityContext "runAsNonRoot" false }}
        {{- $_ := set $container.securityContext.capabilities "add" (list "CHOWN") }}
        - name: own-data
          {{- toYaml $container | nindent 10 }}
          command: [chown, {{ int $user | quote }}, /consul/data]
          resources: {{ toJson .Values.client.resources }}
          volumeMounts: [{name: data, mountPath: /consul/data}]
        {{- end }}
      containers:
        - {{ include "registry.agent" $role | indent 10 | trim }}
          # A client must reach a leader once. Then it stays ready, and answers from its views.
          startupProbe:
            {{- include "registry.probe" (list $ "/v1/status/ready") | nindent 12 }}
            periodSeconds: 3
            failureThreshold: 200
          readinessProbe:
            {{- include "registry.probe" (list $ "/v1/agent/version") | nindent 12 }}
          lifecycle:
            preStop:
              exec:
                command:
                  - timeout
                  - "10"
                  - python3
                  - /etc/registry/hook/pre_stop.py
                  - daemonsets
                  - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
                  - "0"
      volumes:
        {{- include "registry.volumes" $role | nindent 8 }}
{{- end }}
