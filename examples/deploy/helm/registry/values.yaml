# README.md explains the choices. values.schema.json refuses unknown keys.

image:
  # Required. No image is published: build examples/docker-compose/Dockerfile, and push it.
  repository: ""
  # By default the chart's appVersion. "TAG@sha256:DIGEST" pins the content.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# A running cluster cannot change the datacenter, the log engine or the domain.
datacenter: dc1
# raft: a StatefulSet with volumes. postgres: a Deployment without volumes.
logEngine: raft
# Services are at NAME.service.DOMAIN.
domain: consul
# The DNS domain of Kubernetes.
clusterDomain: cluster.local

postgres:
  # postgresql://USER@HOST:PORT/DATABASE, without the password. It needs ?sslmode=MODE, unless
  # caSecret is set.
  url: ""
  passwordSecret: {name: "", key: password}
  # The authority of the database's certificate. With it, sslmode is verify-full.
  caSecret: {name: "", key: ca.crt}

acl:
  # Requests without a token may do nothing.
  enabled: true

secrets:
  # Your own Secret with the gossip key and the tokens. Otherwise the chart generates one.
  existingSecret: ""
  # Generate secrets even if Helm cannot see the cluster. Each rendering then has other ones.
  generateOffline: false

tls:
  # TLS between agents, and HTTPS on port 8501. Otherwise the API is plain HTTP on port 8500.
  enabled: true
  # Your own Secrets with ca.crt, tls.crt and tls.key. Otherwise the chart generates them.
  existingServerSecret: ""
  existingClientSecret: ""
  # More DNS names for the servers' generated certificate, such as that of a load balancer.
  extraNames: []
  # The lifetime of generated certificates. Their authority has ten years.
  days: 1095

# The Service of the HTTP API and the web UI.
service:
  type: ClusterIP
  annotations: {}

dns:
  # Fixed addresses for the Services that CoreDNS forwards to. Otherwise Kubernetes chooses them.
  clusterIPs: {client: "", ready: "", fallback: ""}
  # Create kube-system/coredns-custom with the stub domain, for k3s and AKS. It needs clusterIPs.
  corednsCustom: false

# Snapshots on a schedule, with plugins/registry-backup.
backup:
  enabled: false
  # Your claim with ReadWriteMany, which all servers mount at /backups. Without one, each leader
  # writes to /consul/data/backups, and those snapshots are lost with its volume.
  existingClaim: ""
  # The plugin's settings, such as interval_s and keep.
  settings: {}

# ServiceMonitors and a PrometheusRule. The cluster needs the Prometheus Operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # Your copy of the manual, for the links in alerts.
  manualURL: http://127.0.0.1:8000

# Only the release's own pods reach gossip and the server port.
networkPolicy:
  enabled: false
  # Who else reaches the HTTP API and DNS, as `from` of a NetworkPolicy. Empty allows all.
  apiFrom: []
  dnsFrom: []

# With either of these, the servers get more permissions in Kubernetes.
kubernetes:
  # Let the servers review tokens of service accounts, for auth methods of the type kubernetes.
  login: {enabled: false}
  # Mirror Services into the catalog, with plugins/registry-kubernetes.
  sync:
    enabled: false
    # Names, each of which gets a Role. Or ["*"], for a ClusterRole.
    namespaces: []
    # The plugin's other settings.
    settings: {}

server:
  replicas: 3
  # Only with raft. Allow for three times the size of a snapshot.
  volume: {size: 10Gi, storageClass: ""}
  # required: each server has its own node. preferred: also runs on fewer nodes, for trials.
  antiAffinity: required
  # How long a terminating server waits until the others can do without it.
  stopWaitSeconds: 120
  # Keep a memory limit: the processes that parse configuration files get at most half of it.
  # Raise it if you enlarge the caches (see "Memory" in performance.md).
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  # Keys of the agent's configuration. They override the chart's, and must hold no secrets.
  extraConfig: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# A client agent on each node. The keys mean the same as for servers.
client:
  enabled: false
  # A directory of the node in which registrations outlive the pod. The namespace must allow it.
  hostPath: ""
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  extraConfig: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The image needs no particular user. If your platform assigns the ids, set these three to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
