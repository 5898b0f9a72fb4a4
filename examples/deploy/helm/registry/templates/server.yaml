{{- $role := list $ "server" }}
{{- $name := printf "%s-server" (include "registry.name" .) }}
{{- $server := .Values.server }}
{{- $hasVolumes := eq .Values.logEngine "raft" }}
{{- $hasPeers := gt (int $server.replicas) 1 }}
{{- $pauseSeconds := ternary 3 15 $hasVolumes }}
{{- $hookSeconds := add $pauseSeconds $server.stopWaitSeconds }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "registry.metadata" (list $ "server" "-server") | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "registry.metadata" (list $ "server" "-server") | nindent 2 }}
data:
  # It needs no restart. The leader reloads it, and removes surplus servers that could not leave.
  15-size.json: |
    {"bootstrap_expect": {{ $server.replicas }}, "autopilot": {"min_quorum": {{ $server.replicas }}}}
  # For the checks of the next upgrade.
  {{- include "registry.config" $role | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "registry.metadata" (list $ "server" "-hook") | nindent 2 }}
data:
  pre_stop.py: |
    {{- .Files.Get "files/pre_stop.py" | nindent 4 }}
---
apiVersion: apps/v1
kind: {{ include "registry.serverKind" . }}
metadata:
  {{- include "registry.metadata" (list $ "server" "-server") | nindent 2 }}
spec:
  replicas: {{ $server.replicas }}
  selector:
    matchLabels:
      {{- include "registry.selector" $role | nindent 6 }}
  {{- if $hasVolumes }}
  serviceName: {{ $name }}
  # No server is ready before a leader is elected, so they must start together.
  podManagementPolicy: Parallel
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ quote $server.volume.size }}}
        {{- with $server.volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- else }}
  # An additional server would need an additional node.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  {{- end }}
  template:
    metadata:
      {{- include "registry.podMetadata" $role | nindent 6 }}
    spec:
      {{- include "registry.podDefaults" . | nindent 6 }}
      {{- include "registry.scheduling" $server | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ add $hookSeconds 30 }}
      {{- $servers := dict "matchLabels" (include "registry.selector" $role | fromYaml) }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $servers }}
      affinity:
        podAntiAffinity:
          {{- if eq $server.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $apart }}}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ toJson $servers }}
      initContainers:
        - {{ include "registry.configure" $role | indent 10 | trim }}
      containers:
        - {{ include "registry.agent" $role | indent 10 | trim }}
          # Ten minutes to open a large store.
          startupProbe:
            {{- include "registry.probe" (list $ "/v1/agent/version") | nindent 12 }}
            periodSeconds: 2
            failureThreshold: 300
          # Ready means that `ok-to-stop` counts on this server. Three failures outlast an election.
          readinessProbe:
            {{- include "registry.probe" (list $ "/v1/status/ready") | nindent 12 }}
            periodSeconds: 3
            failureThreshold: 3
          lifecycle:
            preStop:
              exec:
                command:
                  - timeout
                  - {{ $hookSeconds | quote }}
                  - python3
                  - /etc/registry/hook/pre_stop.py
                  - {{ include "registry.serverKind" . | lower }}s
                  - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
                  - {{ $pauseSeconds | quote }}
      volumes:
        {{- include "registry.volumes" $role | nindent 8 }}
{{- if $hasPeers }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "registry.metadata" (list $ "server" "-server") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "registry.selector" $role | nindent 6 }}
{{- end }}
