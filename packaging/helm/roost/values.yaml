# docs/setup/containers.md explains the chart.

image:
  # Build the image from the Containerfile, and push it to your registry. Required.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes: 1, or 3 and more.
replicas: 3
# The present number of nodes. Only for scaling down with a tool that cannot look into the cluster, such as Argo CD.
scaleDownFrom: 0

# Neither can change after the first start. Each site needs its own.
site:
  name: a
  slot: 0

mail:
  # A claim that all nodes can mount. Without it, the chart makes one, and keeps it when the release is uninstalled.
  existingClaim: ""
  storageClass: ""
  size: 100Gi
  # ReadWriteOnce is enough for one node.
  accessMode: ReadWriteMany

# Each node's Raft log and caches. Use block storage, not NFS.
state:
  storageClass: ""
  size: 10Gi

# One of these is required.
users:
  # A Secret with a passwd-file under the key `users`.
  secret: ""
  # The keys of an [[auth.passdb]], such as driver, url and password_query.
  database: {}

tls:
  # A Secret of the type kubernetes.io/tls. Without it, each pod makes a certificate that clients do not trust.
  secret: ""

# The chart makes these two Secrets and keeps them. A tool that cannot look into the cluster needs existing ones.
ca:
  # The CA of the nodes, under the keys tls.crt and tls.key.
  existingSecret: ""
tokens:
  # Random text under the keys `metrics` and `admin`.
  existingSecret: ""

# Further Secrets. A value in `config` or `users.database` names one as "file:/secrets/NAME/KEY".
secrets: []

# What clients can use: imap, imaps, pop3, pop3s, managesieve, jmap, jmaps, submission and submissions.
protocols: [imap, imaps, managesieve]
# For IPv6, write "[::]".
listenAddress: 0.0.0.0

# The Service for clients. Its pods are the edges, if there are any.
service:
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# Who may reach the ports that are not for clients, as the `from` of a NetworkPolicy.
allowedFrom:
  # Your MTA. If this is empty, the pods of the release's namespace.
  lmtp: []
  # Prometheus and callers of the API, beside the pods of the release's namespace.
  http: []

edges:
  replicas: 0
  # Further keys of an edge's roost.toml.
  config: {}
  resources: {}

# Each has the keys of a [[replication.site]]: name, slot, peers, and others such as mode. If the site has another CA,
# caSecret names a Secret with its certificate under the key ca.crt.
peerSites: []
# The Service at which the peer sites reach this one.
peerService:
  type: LoadBalancer
  annotations: {}
  loadBalancerSourceRanges: []

# For a bucket, write the keys of [backup] into `config` instead.
backup:
  # A claim that all nodes can mount.
  existingClaim: ""
  every: 1d

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Further keys of roost.toml, as in `quota: {storage: 5G}`. These suit a new site, and are what `roost init` writes.
# For mail that Dovecot has stored, take the keys from `roost config import`, and set the others to null.
config:
  cluster:
    voters: 5
  mail:
    name_escape: '\'
    reply_markers_from: "1970-01-01"
    mailbox:
      - {name: Archive, special_use: archive, create: true}
      - {name: Drafts, special_use: drafts, create: true}
      - {name: Junk, special_use: junk, create: true}
      - {name: Sent, special_use: sent, create: true}
      - {name: Trash, special_use: trash, create: true}
# Files beside roost.toml, such as Sieve scripts: each name with its text.
files: {}

# Keeps the pods from serving, so that `roost cluster rebuild` can run in one.
maintenance: false

# Allows an upgrade while some nodes are not ready. The site can then lose its majority for a while.
upgradeUnready: false

resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 4Gi

# On OpenShift, set these three to null.
podSecurityContext:
  runAsUser: 5000
  runAsGroup: 5000
  fsGroup: 5000
podAnnotations: {}
nodeSelector: {}
tolerations: []
# By default, the pods prefer different hosts.
affinity: {}
