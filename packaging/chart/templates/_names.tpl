{{/* Names, labels and addresses. A template that takes a list gets the root context first. */}}

{{- define "ringd.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* At most 52 characters: Kubernetes appends a hash to a StatefulSet's name, and stores that in a label. */}}
{{- define "ringd.fullname" -}}
{{- $name := include "ringd.name" . }}
{{- $full := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) }}
{{- .Values.fullnameOverride | default $full | replace "." "-" | trunc 52 | trimAll "-" }}
{{- end }}

{{/* (list $ COMPONENT) */}}
{{- define "ringd.selector" -}}
app.kubernetes.io/name: {{ include "ringd.name" (first .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{/* (list $ COMPONENT LABELS). The selector's labels win. */}}
{{- define "ringd.labels" -}}
{{- $ := first . }}
{{- $manager := dict "app.kubernetes.io/managed-by" $.Release.Service }}
{{- merge (include "ringd.selector" . | fromYaml) (index . 2 | default dict) $.Values.commonLabels $manager | toYaml }}
{{- end }}

{{/* (list $ SUFFIX COMPONENT [LABELS]) */}}
{{- define "ringd.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "ringd.fullname" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels: {{- include "ringd.labels" (list $ (index . 2) (slice . 3 | first)) | nindent 2 }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "ringd.domain" -}}
{{ include "ringd.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Takes auth.client or auth.peer. */}}
{{- define "ringd.scheme" -}}
{{ ternary "https" "http" .secureTransport }}
{{- end }}

{{/* (list $ POD) */}}
{{- define "ringd.clientUrl" -}}
{{ include "ringd.scheme" (first .).Values.auth.client }}://{{ last . }}.{{ include "ringd.domain" (first .) }}:2379
{{- end }}

{{/* (list $ POD) */}}
{{- define "ringd.peerUrl" -}}
{{ include "ringd.scheme" (first .).Values.auth.peer }}://{{ last . }}.{{ include "ringd.domain" (first .) }}:2380
{{- end }}

{{- define "ringd.servicePort" -}}
{{ .Values.service.port | default .Values.service.ports.client }}
{{- end }}

{{- define "ringd.endpoints" -}}
{{- range until (int .Values.replicaCount) }}
{{- if . }},{{ end }}{{ include "ringd.clientUrl" (list $ (printf "%s-%d" (include "ringd.fullname" $) .)) }}
{{- end }}
{{- end }}

{{- define "ringd.initialCluster" -}}
{{- range until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" (include "ringd.fullname" $) . }}
{{- if . }},{{ end }}{{ $pod }}={{ include "ringd.peerUrl" (list $ $pod) }}
{{- end }}
{{- end }}

{{- define "ringd.passwordSecret" -}}
{{ .Values.auth.rbac.existingSecret | default (include "ringd.fullname" .) }}
{{- end }}

{{- define "ringd.passwordKey" -}}
{{- with .Values.auth.rbac }}{{ and .existingSecret .existingSecretPasswordKey | default "etcd-root-password" }}{{ end }}
{{- end }}

{{/* (list $ "client"|"peer") */}}
{{- define "ringd.tlsSecret" -}}
{{- $tls := get (first .).Values.auth (last .) }}
{{- $own := printf "%s-%s-tls%s" (include "ringd.fullname" (first .)) (last .) (ternary "" "-issued" (empty $tls.issuerRef)) }}
{{- $tls.existingSecret | default $own }}
{{- end }}

{{/* Each method has its own kind of key. */}}
{{- define "ringd.tokenSecret" -}}
{{ include "ringd.fullname" . }}-jwt-{{ lower .Values.auth.token.signMethod }}
{{- end }}
