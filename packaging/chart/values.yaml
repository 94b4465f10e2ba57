# docs/start/helm.md explains the chart. A value that Bitnami's etcd chart has too means the same here.
# An empty key has its default. But null removes image.registry, podAntiAffinityPreset, resources, a label, or a field of
# a security context.

# For OpenShift, set global.compatibility.openshift.adaptSecurityContext to force, or to auto to detect it. The pods then
# name no user or group.

# Change it with `helm upgrade`, never with `kubectl scale`.
replicaCount: 3

image:
  # No image is published, and this name never resolves. Load the image on the nodes, or name your own registry.
  registry: ringd.invalid
  repository: ringd
  # By default the chart's appVersion.
  tag: ""
  # For nodes of both architectures, this must be the digest of the image index.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# These three are part of the members' names and URLs, so they cannot change after the installation.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local

auth:
  # With false, the generated Secrets are left out and must exist. For `helm template`, which would generate new ones.
  createSecrets: true
  rbac:
    # Turn authentication on, whenever a member starts and finds it off. A restored backup gets this password too.
    # Changing it to false leaves authentication on, until you run `ringctl auth disable`.
    create: true
    # Generated, unless this or existingSecret is set.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
  # These apply only with rbac.create.
  token:
    # With false, the tokens are simple.
    enabled: true
    # jwt, or simple. A restarted member has forgotten the simple tokens.
    type: jwt
    signMethod: ES256
    ttl: 10m
    privateKey:
      # Generated for ES256 and RS256, unless this is set.
      existingSecret: ""
      filename: jwt-token.pem
  # A certificate comes from existingSecret or from cert-manager, and is generated if neither is set.
  client:
    # Unless this is set, a new release gets TLS and an upgrade keeps what it has. `helm template` needs it.
    # secureTransport: true
    # Require a certificate from clients.
    enableAuthentication: false
    existingSecret: ""
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
    # A cert-manager issuer that provides ca.crt, such as {name: my-ca, kind: ClusterIssuer}.
    issuerRef: {}
    # Further names, but no IP addresses, in a generated or issued certificate. Only cert-manager can add one later.
    extraDnsNames: []
  peer:
    # Mutual TLS between the members. It cannot change after the installation.
    secureTransport: true
    existingSecret: ""
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
    issuerRef: {}

persistence:
  # With false, a member loses its data whenever its pod is replaced.
  enabled: true
  # The quota is a third of this, unless extraEnvVars sets ETCD_QUOTA_BACKEND_BYTES.
  size: 1Gi
  # "-" selects volumes without a class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}

# The memory budget is half of the limit.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 256Mi}

# Set a retention unless the clients compact, as Kubernetes does: a duration, or a number in the mode revision.
autoCompactionMode: ""
autoCompactionRetention: ""
logLevel: info
# Every flag of ringd has a variable, such as {name: ETCD_ELECTION_TIMEOUT, value: "2500"}.
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

# Needs docs/seccomp-ringd.json on every node, at this path below /var/lib/kubelet/seccomp.
ioUring:
  enabled: false
  localhostProfile: profiles/seccomp-ringd.json

service:
  type: ClusterIP
  ports:
    client: 2379
  annotations: {}

pdb:
  create: true
  maxUnavailable: 1
  # If set, it replaces maxUnavailable.
  minAvailable: ""

# soft prefers a node for each member, hard requires it, and "" does neither. `affinity` replaces it.
podAntiAffinityPreset: soft
affinity: {}
# By default, members are spread over zones where that is possible.
topologySpreadConstraints: []
podAnnotations: {}
# From here to the probes, values apply to the pods of the backup and the hook too.
podLabels: {}
commonLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# An existing account, such as one with a cloud identity for the backup's bucket.
serviceAccount:
  name: ""
podSecurityContext:
  enabled: true
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsUser: 999
  runAsGroup: 999
  runAsNonRoot: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}

startupProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 300}
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 6}
readinessProbe: {enabled: true, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 3}
# The pause between two members of a rolling upgrade, in which DNS caches expire and clients reconnect.
minReadySeconds: 30
terminationGracePeriodSeconds: 60

# The hook that removes members before their pods are deleted.
preUpgradeJob:
  enabled: true
  podAnnotations: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 128Mi}

# The continuous backup, to either `url` or `existingClaim`.
backup:
  enabled: false
  # s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX
  url: ""
  existingClaim: ""
  # A Secret with AWS_*, AZURE_* or GOOGLE_* variables.
  existingSecret: ""
  # A Secret whose key `ca.crt` has the CAs of the bucket's server. They replace the system's.
  caSecret: ""
  # A Secret whose key `key.json` is the key of a Google service account.
  googleKeySecret: ""
  retention: 7d
  # The age public keys to encrypt to.
  recipients: []
  # A Secret whose key `identity` is the age private key, with which the backup can prove that it restores.
  identitySecret: ""
  # Further flags of `ringctl backup run`.
  extraArgs: []
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 512Mi}

# Found the cluster with the data of a continuous backup. Every member must be able to mount existingClaim.
startFromBackup:
  enabled: false
  url: ""
  existingClaim: ""
  existingSecret: ""
  caSecret: ""
  googleKeySecret: ""
  # A Secret whose key `identity` is the age private key.
  identitySecret: ""
  # Further flags of `ringctl backup restore`, such as --to-time or --to-revision.
  extraArgs: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Found the cluster with the data of a file from `snapshot save`. Every member must be able to mount existingClaim.
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""

# The first two need the Prometheus operator, and the third Grafana's sidecar for dashboards.
metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  prometheusRule:
    enabled: false
    additionalLabels: {}
  dashboard:
    enabled: false
    additionalLabels: {grafana_dashboard: "1"}
