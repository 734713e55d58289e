# values.schema.json rejects any key that is not listed here.

# The image of `make dist`. Load it on each node, or name your registry's copy.
image: kontiki:3.7.4-kontiki.0.6.0
# Secrets for that registry, each as NAME or {name: NAME}.
imagePullSecrets: []

# Members: 3 go on when one is lost, 5 when two are.
replicas: 3

# How many of the pods stay members; all if 0. To scale down, set this first, and replicas after the rollout.
members: 0

# Lets an upgrade scale down at once even if that loses the quorum, as it does unless the members were removed before.
forceScaleDown: false

# Pods without data never bootstrap an empty cluster: they join one, or wait for kontiki-restore. It is safe to leave set.
existing: false

# For a second release with production's values: its pods wait for kontiki-restore, and write no continuous backup.
drill: false

# Size and class of each member's volume; the cluster's default class if empty.
storage: 8Gi
storageClass: ""

resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}

# Where the pods run, as in a pod's spec.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Unless this has a podAntiAffinity, the pods prefer different nodes.
affinity: {}
# A constraint without a labelSelector counts this release's pods.
topologySpreadConstraints: []

# For each object of the chart. The pods get the labels, too. The chart's own keys can't be overridden.
labels: {}
annotations: {}
# For the pods only.
podLabels: {}
podAnnotations: {}

# Covers the longest stop: leaving the cluster, the last requests and uploads, and saving the key index. 0 counts as unset.
terminationGracePeriodSeconds: 90

# Has the Prometheus Operator scrape the pods. Its CRDs must be installed.
podMonitor:
  enabled: false
  # The labels that your Prometheus selects PodMonitors by.
  labels: {}
  # Prometheus's own scrape interval if empty.
  interval: ""

# Further flags of the server, such as --auto-compaction-retention=1h.
flags: []

# Further variables, volumes and mounts, as in a pod's spec. A mount at /tmp replaces the chart's emptyDir.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The ID of the pods' user, or none where the platform assigns it, as OpenShift does.
user: 65532
# The ID of their group, which owns the volumes; the same as user if 0.
group: 0
# With Always, Kubernetes changes the group and the mode of all files at each start.
fsGroupChangePolicy: OnRootMismatch

# Continuous backup, which is on if there is a url or a claim.
backup:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; with a claim, a directory in /backup, which is the default.
  url: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT.
  secret: ""
  # A Secret with a key file of `etcdutl archive new-key`, which turns on encryption, and the name of that file in the Secret.
  keySecret: ""
  keyName: backup.key
  # A ServiceAccount for the pods, if the store trusts their workload identity instead.
  serviceAccount: ""
  # A PersistentVolumeClaim that all pods can write (ReadWriteMany). It is mounted at /backup.
  claim: ""
  # Durations for --backup-max-lag, --backup-snapshot-interval and --backup-retention; the server's defaults if empty.
  maxLag: ""
  snapshotInterval: ""
  retention: ""
  # For --snap-db-interval: how often member/snap/db is refreshed, or 0s for never. By default that follows the writes. It needs no url.
  snapDbInterval: ""

# Your own Secrets with tls.crt, tls.key and ca.crt. A port refuses anyone without a certificate of its CA. Use two CAs, or each
# client can act as a member.
tls:
  # For *.RELEASE.NAMESPACE.svc, RELEASE-client.NAMESPACE.svc, and 127.0.0.1, which `ctl` dials inside a pod.
  client: ""
  # For *.RELEASE.NAMESPACE.svc, and *.RELEASE.NAMESPACE.svc.cluster.local, which a member looks up by a peer's address.
  peer: ""

# Has cert-manager issue and renew the certificates instead. Its CRDs must be installed.
certManager:
  # TLS for clients. The Issuer RELEASE-client-ca also signs your applications' certificates.
  client: false
  # TLS for peers, always with a CA of its own.
  peer: false
  # An issuer of yours in place of RELEASE-client-ca, as {name: NAME, kind: ClusterIssuer}. It must fill in ca.crt.
  clientIssuer: {}
  # The lifetime of the members' certificates, such as 720h; cert-manager's default if empty.
  duration: ""
  # The DNS domain of the Kubernetes cluster.
  clusterDomain: cluster.local

# Admits only the release's pods to the peer port.
networkPolicy:
  enabled: false
  # Who else may reach the client port and the metrics port, as in a NetworkPolicy's `from`. By default, the namespace's pods.
  clients: [{podSelector: {}}]
  metrics: [{podSelector: {}}]
