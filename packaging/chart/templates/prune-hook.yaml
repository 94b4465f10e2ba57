{{- include "ringd.fillEmptyKeys" . -}}
{{- /* (list $ SUFFIX EVENT). The run after the event removes a member that has restarted, and so joined again, before
its pod was deleted. */}}
{{- define "ringd.pruneJob" }}
{{- $suffix := index . 1 }}
{{- $event := last . }}
{{- with first . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ringd.metadata" (list . $suffix "prune") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $event }},post-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  # Below Helm's default timeout: the job must not remove members after Helm has given up.
  activeDeadlineSeconds: 280
  template:
    metadata:
      labels: {{- include "ringd.labels" (list . "prune" .Values.podLabels) | nindent 8 }}
      {{- with .Values.preUpgradeJob.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "ringd.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: prune
          {{- include "ringd.container" (list . .Values.preUpgradeJob.resources false) | nindent 10 }}
          command: [ringctl, member, prune]
          args:
            - --initial-cluster={{ include "ringd.initialCluster" . }}
            - --dial-timeout=30s
            - --command-timeout=60s
          env: {{- include "ringd.clientEnv" (list . (include "ringd.endpoints" .)) | indent 12 }}
            {{- if eq $event "rollback" }}
            - name: RINGCTL_CURRENT_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ include "ringd.fullname" . }}-members, key: initial-cluster, optional: true}
            {{- end }}
      {{- if .Values.auth.client.secureTransport }}
          volumeMounts:
            - {name: client, mountPath: /etc/ringd/client, readOnly: true}
      volumes: {{- include "ringd.tlsVolume" (list . "client" .Values.auth.client.enableAuthentication) | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}

{{- /* A change that shrinks nothing must be able to mend a cluster that is down, so such an upgrade has no hook. A
rollback runs the hook that was stored with its target, which learns only then from what size it comes. */}}
{{- if .Values.preUpgradeJob.enabled }}
{{- include "ringd.pruneJob" (list . "-rollback" "rollback") }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringd.fullname" .) }}
{{- $members := (lookup "v1" "ConfigMap" .Release.Namespace (print (include "ringd.fullname" .) "-members")).data }}
{{- $size := ($live.spec).replicas | default (and $members (get $members "initial-cluster" | splitList "," | len)) }}
{{- if and .Release.IsUpgrade (or (not $size) (gt (int $size) (int .Values.replicaCount))) }}
{{- include "ringd.pruneJob" (list . "-prune" "upgrade") }}
{{- end }}
{{- end }}
