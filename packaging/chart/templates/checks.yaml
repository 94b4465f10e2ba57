{{- include "ringd.fillEmptyKeys" . -}}
{{- /* Mistakes that involve several values or the running release. values.schema.json finds the others. */}}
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
{{- $reserved := list "ETCD_DATA_DIR" "ETCD_INITIAL_CLUSTER" "ETCD_CONFIG_FILE" "ETCD_FORCE_NEW_CLUSTER" "ETCD_ROOT_PASSWORD" }}
{{- range include "ringd.args" . | fromYamlArray }}
{{- $reserved = append $reserved (splitList "=" . | first | replace "--" "ETCD_" | replace "-" "_" | upper) }}
{{- end }}
{{- range .Values.extraEnvVars }}
{{- if has .name $reserved }}
{{- fail (printf "extraEnvVars must not set %s, which conflicts with the chart's own settings" .name) }}
{{- end }}
{{- end }}

{{- if $auth.rbac.create }}
{{- with (lookup "v1" "Secret" .Release.Namespace (include "ringd.passwordSecret" .)).data }}
{{- $password := get . (include "ringd.passwordKey" $) | b64dec }}
{{- if not (regexMatch "^[^\r\n\ufeff]+$" $password) }}
{{- fail (printf "the Secret's key %s must hold a password without a line end or BOM" (include "ringd.passwordKey" $)) }}
{{- end }}
{{- if and $auth.rbac.rootPassword (ne $auth.rbac.rootPassword $password) }}
{{- fail "auth.rbac.rootPassword cannot change root's password; use `ringctl user passwd` and auth.rbac.existingSecret" }}
{{- end }}
{{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $wasOpen := not (toJson .spec.template | regexMatch "(?i)root.password") }}
{{- if and $wasOpen $auth.rbac.create (not $auth.rbac.existingSecret) }}
{{- fail "auth.rbac.create cannot close an open cluster without auth.rbac.existingSecret, whose password its clients need" }}
{{- end }}
{{- end }}
{{- if and $auth.rbac.create (not (or $auth.rbac.rootPassword $auth.rbac.existingSecret (lookup "v1" "Secret" .Release.Namespace $name))) }}
{{- range until (ternary (int .Values.replicaCount) 0 .Values.persistence.enabled) }}
{{- $claim := (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)).metadata }}
{{- /* A claim that was provisioned ahead lacks the StatefulSet's labels. */}}
{{- if eq (dig "labels" "app.kubernetes.io/component" "" ($claim | default dict)) "member" }}
{{- $remedy := "give its root password, or a new one if it was open, as auth.rbac.rootPassword or existingSecret" }}
{{- fail (printf "a generated password would not fit the cluster on the claim %s; %s" $claim.name $remedy) }}
{{- end }}
{{- end }}
{{- end }}
{{- $members := (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-members")).data }}
{{- if $members }}
{{- if not (contains (include "ringd.peerUrl" (list . (print $name "-0"))) (get $members "initial-cluster")) }}
{{- fail "auth.peer.secureTransport and clusterDomain cannot change: the cluster stores its members' peer URLs" }}
{{- end }}
{{- else if and .Release.IsUpgrade (lookup "v1" "Service" .Release.Namespace (print $name "-headless")) }}
{{- fail (printf "%s has no ConfigMap %s-members, so another chart made it; see docs/start/helm.md#move-from-bitnamis-etcd-chart" $name $name) }}
{{- end }}
