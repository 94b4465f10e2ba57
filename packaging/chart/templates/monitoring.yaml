{{- include "ringd.fillEmptyKeys" . -}}
{{- $name := include "ringd.fullname" . }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "ringd.metadata" (list $ "" "monitoring" .additionalLabels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- omit (include "ringd.selector" (list $ "member") | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .interval }}
      # A member keeps its name when its address changes.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- end }}

{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
{{- /* The operator names each job after its Service. */}}
{{- $scope := printf `namespace="%s", job=~"%s-(headless|backup)"` $.Release.Namespace $name }}
{{- $rules := $.Files.Get "files/ringd-alerts.yaml" | replace `job!=""` $scope | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- /* Unlike the file, the chart knows that there should be a backup, even if none has ever run. */}}
{{- if and (eq .alert "RingdBackupMissing") $.Values.backup.enabled }}
{{- $_ := set . "expr" (printf `absent(ringd_backup_age_seconds{namespace="%s", job="%s-backup"})` $.Release.Namespace $name) }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "ringd.metadata" (list $ "" "monitoring" .additionalLabels) | nindent 2 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}

{{- with .Values.metrics.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ringd.metadata" (list $ "-dashboard" "monitoring" .additionalLabels) | nindent 2 }}
data: {{- ($.Files.Glob "files/grafana-ringd.json").AsConfig | nindent 2 }}
{{- end }}
{{- end }}
