{{/* The flags and variables of a member. */}}

{{- define "ringd.args" -}}
{{- $auth := .Values.auth -}}
- --name=$(POD_NAME)
- --initial-cluster-state=auto
- --initial-advertise-peer-urls={{ include "ringd.peerUrl" (list . "$(POD_NAME)") }}
- --advertise-client-urls={{ include "ringd.clientUrl" (list . "$(POD_NAME)") }}
- --listen-client-urls={{ include "ringd.scheme" $auth.client }}://0.0.0.0:2379
- --listen-peer-urls={{ include "ringd.scheme" $auth.peer }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
{{- if $auth.rbac.create }}
- --initial-root-password-file=/etc/ringd/root/password
{{- if and $auth.token.enabled (eq $auth.token.type "jwt") }}
- --auth-token=jwt,priv-key=/etc/ringd/token/key.pem,sign-method={{ $auth.token.signMethod }},ttl={{ $auth.token.ttl }}
{{- end }}
{{- end }}
{{- if $auth.peer.secureTransport }}
- --peer-cert-file=/etc/ringd/peer/tls.crt
- --peer-key-file=/etc/ringd/peer/tls.key
- --peer-trusted-ca-file=/etc/ringd/peer/ca.crt
- --peer-client-cert-auth
{{- /* A new pod's address has no name yet. So the certificate is checked against a name of this release instead, which
also keeps out the other certificates of a shared CA. */}}
- --peer-skip-client-san-verification
- --peer-cert-allowed-hostname=$(POD_NAME).{{ include "ringd.domain" . }}
{{- end }}
{{- if $auth.client.secureTransport }}
- --cert-file=/etc/ringd/client/tls.crt
- --key-file=/etc/ringd/client/tls.key
{{- end }}
{{- if $auth.client.enableAuthentication }}
- --trusted-ca-file=/etc/ringd/client/ca.crt
- --client-cert-auth
{{- end }}
{{- if .Values.startFromBackup.enabled }}
- --initial-snapshot=/snapshot/backup.db
{{- else if .Values.startFromSnapshot.enabled }}
- {{ print "--initial-snapshot=/snapshot/" .Values.startFromSnapshot.snapshotFilename | quote }}
{{- end }}
{{- end }}

{{/* Takes startFromBackup. */}}
{{- define "ringd.restoreArgs" -}}
- {{ .url | default "/backup/ringd" | quote }}
- --output=/snapshot/backup.db
- --skip-if-exists=/var/lib/ringd/data/member/wal
{{- if .identitySecret }}
- --identity=/etc/ringd/age/identity
{{- end }}
{{- range .extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{/* A third of the volume, which also holds the WAL, the reserve, and a second copy while a snapshot arrives. */}}
{{- define "ringd.quota" -}}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $number := regexFind "^[0-9.]+" .Values.persistence.size }}
{{- div (mulf $number (get $units (trimPrefix $number .Values.persistence.size)) | int64) 3 }}
{{- end }}

{{/* These are variables and not flags, so that extraEnvVars can replace them. */}}
{{- define "ringd.settings" -}}
{{- $retention := .Values.autoCompactionRetention }}
{{- /* Helm would print a million as 1e+06. */}}
{{- if kindIs "float64" $retention }}{{ $retention = int64 $retention }}{{ end }}
{{- $settings := dict
  "ETCD_QUOTA_BACKEND_BYTES" (include "ringd.quota" .)
  "ETCD_AUTO_COMPACTION_MODE" .Values.autoCompactionMode
  "ETCD_AUTO_COMPACTION_RETENTION" $retention
  "ETCD_LOG_LEVEL" .Values.logLevel
  "ETCD_MAX_LEARNERS" "2"
}}
{{- $_ := set $settings "ETCD_ENFORCE_ROOT_PASSWORD" .Values.auth.rbac.create }}
{{- range .Values.extraEnvVars }}{{ $_ := unset $settings .name }}{{ end }}
{{- $variables := list }}
{{- range $name, $value := $settings }}
{{- if $value }}{{ $variables = append $variables (dict "name" $name "value" (toString $value)) }}{{ end }}
{{- end }}
{{- concat $variables .Values.extraEnvVars | toYaml }}
{{- end }}
