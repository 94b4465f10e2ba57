{{/* Helm takes an empty key as the order to delete its default, and a template cannot read values.yaml. So the defaults
that matter stand here again; test_templates compares the two. */}}
{{- define "ringd.defaults" -}}
replicaCount: 3
image: {registry: ringd.invalid, repository: ringd, pullPolicy: IfNotPresent, pullSecrets: []}
clusterDomain: cluster.local
auth:
  createSecrets: true
  rbac: {create: true}
  token: {enabled: true, type: jwt, signMethod: ES256, ttl: 10m, privateKey: {filename: jwt-token.pem}}
  client: {extraDnsNames: []}
  peer: {secureTransport: true}
persistence: {enabled: true, size: 1Gi, accessModes: [ReadWriteOnce]}
logLevel: info
extraEnvVars: []
ioUring: {localhostProfile: profiles/seccomp-ringd.json}
service: {type: ClusterIP, ports: {client: 2379}}
pdb: {create: true, maxUnavailable: 1}
commonLabels: {}
serviceAccount: {}
podSecurityContext: {enabled: true, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}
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
minReadySeconds: 30
terminationGracePeriodSeconds: 60
preUpgradeJob: {enabled: true, resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 128Mi}}}
backup: {retention: 7d}
startFromBackup: {}
startFromSnapshot: {}
metrics: {serviceMonitor: {interval: 30s}, prometheusRule: {}, dashboard: {additionalLabels: {grafana_dashboard: "1"}}}
{{- end }}

{{/* (list VALUES DEFAULTS PATH). `merge` would also replace false and 0. */}}
{{- define "ringd.fill" -}}
{{- $values := first . }}
{{- range $key, $value := $values }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $values $key }}{{ end }}
{{- end }}
{{- range $key, $default := index . 1 }}
{{- $path := print (last $) "." $key }}
{{- /* For these, null is the usual way to say "none". */}}
{{- $isRemovable := regexMatch `SecurityContext\.|Labels\.|\.resources$|\.registry$` $path | and (ne $key "enabled") }}
{{- if $isRemovable }}
{{- else if not (hasKey $values $key) }}{{ $_ := set $values $key $default }}
{{- else if kindIs "map" $default }}{{ include "ringd.fill" (list (get $values $key) $default $path) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Empty for `helm template` and `--dry-run=client`, whose lookups find not even an empty list. */}}
{{- define "ringd.seesCluster" -}}
{{ if lookup "v1" "Secret" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* Client TLS if the values do not set it. An upgrade must not change it, because clients could not follow. */}}
{{- define "ringd.chooseClientTls" -}}
{{- $auth := .Values.auth }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringd.fullname" .) }}
{{- $usesTls := true }}
{{- if or $auth.client.existingSecret $auth.client.issuerRef $auth.client.enableAuthentication }}
{{- else if $live }}
{{- $usesTls = toJson $live.spec.template | contains "--listen-client-urls=https:" }}
{{- else if kindIs "bool" ($auth.tls).enabled }}
{{- /* An embedding chart says here what its own client speaks. */}}
{{- $usesTls = $auth.tls.enabled }}
{{- else }}
{{- /* `helm template` always renders revision 1, which may be applied over any release. A later revision that sees no
cluster is the dry run of an upgrade, which is never applied. */}}
{{- $isSafe := ternary .Release.IsInstall (gt .Release.Revision 1) (include "ringd.seesCluster" . | empty | not) }}
{{- if not $isSafe }}
{{- fail (print "the chart cannot see whether this release has client TLS; set auth.client.secureTransport to true for a "
  "new release, and to false for one that runs without it. For the dry run of an installation, use --dry-run=server") }}
{{- end }}
{{- end }}
{{- $_ := set $auth.client "secureTransport" $usesTls }}
{{- end }}

{{/* Every file starts with this, because Helm promises no order. */}}
{{- define "ringd.fillEmptyKeys" -}}
{{ include "ringd.fill" (list .Values (include "ringd.defaults" . | fromYaml) "") }}
{{- if not (hasKey .Values.auth.client "secureTransport") }}{{ include "ringd.chooseClientTls" . }}{{ end }}
{{- end }}
