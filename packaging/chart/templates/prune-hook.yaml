{{- if .Values.preUpgradeJob.enabled }}
{{- /* An upgrade that does not shrink the cluster skips the hook, so that it can mend a cluster that is down. A rollback
runs the hooks that were stored with its target, which cannot know from what size it comes. The second run removes a
member that has restarted, and so joined again, before its pod was deleted. */}}
{{- $events := "pre-rollback,post-rollback" }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ringd.fullname" .) }}
{{- if and .Release.IsUpgrade (or (not $live) (gt (int $live.spec.replicas) (int .Values.replicaCount))) }}
{{- $events = print "pre-upgrade,post-upgrade," $events }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "ringd.metadata" (list . "-prune" "prune") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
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
      {{- if .Values.auth.client.secureTransport }}
          volumeMounts:
            - {name: client, mountPath: /etc/ringd/client, readOnly: true}
      volumes: {{- include "ringd.tlsVolume" (list . "client" .Values.auth.client.enableAuthentication) | nindent 8 }}
      {{- end }}
{{- end }}
