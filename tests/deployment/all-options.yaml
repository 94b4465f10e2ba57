# Values that turn on every part of the chart.
image: {registry: registry.example, pullSecrets: [one, {name: two}]}
auth:
  client: {secureTransport: true, enableAuthentication: true, issuerRef: {name: ca}, extraDnsNames: [ringd.example]}
persistence: {size: 1.5Gi, storageClass: fast, annotations: {a: b}}
autoCompactionMode: revision
autoCompactionRetention: 1000000
extraEnvVars: [{name: ETCD_LOG_LEVEL, value: warn}]
extraVolumes: [{name: audit, emptyDir: {}}]
extraVolumeMounts: [{name: audit, mountPath: /audit}]
ioUring: {enabled: true}
service: {type: NodePort, port: 12379, annotations: {a: b}}
pdb: {minAvailable: 51%}
podAntiAffinityPreset: hard
podAnnotations: {a: b}
podLabels: {team: "1"}
commonLabels: {app.kubernetes.io/name: ignored, tier: "true"}
nodeSelector: {disk: ssd}
tolerations: [{operator: Exists}]
priorityClassName: system-cluster-critical
serviceAccount: {name: default}
preUpgradeJob: {podAnnotations: {a: b}}
backup: {enabled: true, url: "s3://bucket/new", existingSecret: s3, recipients: [age1a], extraArgs: [--full-interval=6h]}
startFromBackup: {enabled: true, url: "s3://bucket/old", existingSecret: s3, identitySecret: age, extraArgs: [--to-time=1h ago]}
metrics:
  serviceMonitor: {enabled: true, additionalLabels: {release: prometheus}}
  prometheusRule: {enabled: true}
  dashboard: {enabled: true}
