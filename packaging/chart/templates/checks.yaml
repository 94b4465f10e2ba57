{{- include "ringd.fillEmptyKeys" . -}}
{{- /* Mistakes that involve several values. values.schema.json finds those in a single one. */}}
{{- $auth := .Values.auth }}
{{- $name := include "ringd.fullname" . }}

{{- if not (regexMatch "^[a-z]" $name) }}
{{- fail (printf "the name of a Service must start with a letter, unlike %s; set fullnameOverride" $name) }}
{{- end }}
{{- if regexMatch "(^|/)(bitnami[a-z]*|milvusdb|coreos)/etcd$" .Values.image.repository }}
{{- fail "image.repository names an image of etcd; this chart needs ringd's" }}
{{- end }}
{{- if and $auth.rbac.rootPassword $auth.rbac.existingSecret }}
{{- fail "set either auth.rbac.rootPassword or auth.rbac.existingSecret" }}
{{- end }}
{{- if and (or $auth.rbac.rootPassword $auth.rbac.existingSecret) (not $auth.rbac.create) }}
{{- fail "a root password needs auth.rbac.create; the cluster would be open" }}
{{- end }}
{{- if and (hasKey $auth.rbac "enabled") (ne $auth.rbac.enabled $auth.rbac.create) }}
{{- fail "auth.rbac.enabled differs from auth.rbac.create; set both to true, or to false for an open cluster" }}
{{- end }}
{{- if and ($auth.tls).enabled (not $auth.client.secureTransport) }}
{{- fail "auth.tls configures only the client of an embedding chart; set auth.client.secureTransport too" }}
{{- end }}
{{- range $side := list "peer" "client" }}
{{- with get $auth $side }}
{{- if and .existingSecret .issuerRef }}
{{- fail (printf "set either auth.%s.existingSecret or auth.%s.issuerRef" $side $side) }}
{{- end }}
{{- if and (or .existingSecret .issuerRef .enableAuthentication) (not .secureTransport) }}
{{- fail (printf "certificates need auth.%s.secureTransport" $side) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $auth.client.enableAuthentication (not (or $auth.client.existingSecret $auth.client.issuerRef)) }}
{{- fail "auth.client.enableAuthentication needs existingSecret or issuerRef: a generated CA signs no clients" }}
{{- end }}
{{- if and $auth.client.enableAuthentication (not (or $auth.peer.secureTransport $auth.rbac.create)) }}
{{- fail "auth.client.enableAuthentication needs auth.peer.secureTransport or auth.rbac.create, or no member can join" }}
{{- end }}
{{- if or (gt (len ($auth.rbac.rootPassword | default "")) 72) (contains "\ufeff" ($auth.rbac.rootPassword | default "")) }}
{{- fail "auth.rbac.rootPassword must have at most 72 bytes, and no BOM" }}
{{- end }}
{{- if not (has (int .Values.service.ports.client) (list 2379 (include "ringd.servicePort" . | int))) }}
{{- fail "service.port differs from service.ports.client; set only one, or both to the same port" }}
{{- end }}
{{- range $key, $probe := pick .Values "startupProbe" "livenessProbe" }}
{{- if and $probe.enabled (gt (int $probe.successThreshold) 1) }}
{{- fail (printf "Kubernetes requires %s.successThreshold to be 1" $key) }}
{{- end }}
{{- end }}
{{- $settings := dict }}
{{- range include "ringd.settings" . | fromYamlArray }}{{ $_ := set $settings .name (.value | default "") }}{{ end }}
{{- $isDuration := get $settings "ETCD_AUTO_COMPACTION_RETENTION" | regexMatch "[1-9].*[smh]$" }}
{{- if and $isDuration (eq (get $settings "ETCD_AUTO_COMPACTION_MODE") "revision") }}
{{- fail (print "autoCompactionMode revision takes a duration's nanoseconds for revisions, and would never compact; set "
  "autoCompactionRetention to a number of revisions, or the mode to periodic") }}
{{- end }}
{{- range $key, $backup := pick .Values "backup" "startFromBackup" }}
{{- if and $backup.enabled (eq (empty $backup.url) (empty $backup.existingClaim)) }}
{{- fail (printf "set either %s.url or %s.existingClaim" $key $key) }}
{{- end }}
{{- end }}
{{- with .Values.startFromSnapshot }}
{{- if and .enabled $.Values.startFromBackup.enabled }}
{{- fail "enable either startFromBackup or startFromSnapshot" }}
{{- end }}
{{- if and .enabled (not (and .existingClaim .snapshotFilename)) }}
{{- fail "startFromSnapshot needs existingClaim and snapshotFilename" }}
{{- end }}
{{- end }}
{{- $reserved := list "ETCD_DATA_DIR" "ETCD_INITIAL_CLUSTER" "ETCD_CONFIG_FILE" "ETCD_FORCE_NEW_CLUSTER" "ETCD_ROOT_PASSWORD" "POD_NAME" }}
{{- range include "ringd.args" . | fromYamlArray }}
{{- $reserved = append $reserved (splitList "=" . | first | replace "--" "ETCD_" | replace "-" "_" | upper) }}
{{- end }}
{{- range .Values.extraEnvVars }}
{{- if has .name $reserved }}
{{- fail (printf "extraEnvVars must not set %s, which conflicts with the chart's own settings" .name) }}
{{- end }}
{{- end }}
