{{- include "ringd.fillEmptyKeys" . -}}
{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $tls := .Values.auth.client }}
{{- $source := .Values.startFromBackup }}
{{- $flags := join " " $backup.extraArgs }}
{{- $isPlain := not (or $backup.recipients (contains "--recipient" $flags)) }}
{{- if and $backup.identitySecret $isPlain }}
{{- fail "backup.identitySecret encrypts nothing, so the backup would be in plain text; set backup.recipients" }}
{{- end }}
{{- if $source.enabled }}
{{- $from := $source.url | default $source.existingClaim | toString | lower | trimAll "/" }}
{{- $to := $backup.url | default $backup.existingClaim | toString | lower | trimAll "/" }}
{{- /* The backup pod cannot tell a rehearsal from a real restore. With the same names, even the cluster IDs are equal. */}}
{{- if and (eq $from $to) (not (contains "--replaces-timeline" $flags)) }}
{{- fail (print "backup names the target of startFromBackup, which belongs to the cluster that wrote it. Give this release "
  "another target, or none for a rehearsal. If it replaces that cluster, add --replaces-timeline=ID to backup.extraArgs, "
  "with the newest timeline of `ringctl backup list`. If its restore is over, set startFromBackup.enabled=false") }}
{{- end }}
{{- if and $source.identitySecret $isPlain }}
{{- fail "startFromBackup restores an encrypted backup, which this release would back up in plain text; set backup.recipients" }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "ringd.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  # A target has one writer.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "ringd.selector" (list . "backup") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ringd.labels" (list . "backup" .Values.podLabels) | nindent 8 }}
    spec:
      {{- include "ringd.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "ringd.container" (list . $backup.resources false) | nindent 10 }}
          command: [ringctl, backup, run]
          args:
            - {{ $backup.url | default "/backup/ringd" | quote }}
            - --retention={{ $backup.retention }}
            - --listen-metrics=[::]:2382
            {{- range $backup.recipients }}
            - --recipient={{ . }}
            {{- end }}
            {{- if $backup.identitySecret }}
            - --identity=/etc/ringd/age/identity
            {{- end }}
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env: {{- include "ringd.clientEnv" (list . (include "ringd.endpoints" .)) | indent 12 }}
            {{- include "ringd.backupEnv" $backup | indent 12 }}
          {{- with $backup.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2382}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: tmp, mountPath: /var/tmp}
            {{- include "ringd.backupMounts" $backup | indent 12 }}
            {{- if $backup.existingClaim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if $tls.secureTransport }}
            - {name: client, mountPath: /etc/ringd/client, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- include "ringd.backupVolumes" $backup | indent 8 }}
        {{- with $backup.existingClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- if $tls.secureTransport }}
        {{- include "ringd.tlsVolume" (list . "client" $tls.enableAuthentication) | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "ringd.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  clusterIP: None
  # The metrics matter most while the backup fails.
  publishNotReadyAddresses: true
  selector: {{- include "ringd.selector" (list . "backup") | nindent 4 }}
  ports:
    - {name: metrics, port: 2382, targetPort: metrics}
{{- end }}
