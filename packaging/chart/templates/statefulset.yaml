{{- include "ringd.fillEmptyKeys" . -}}
{{- $name := include "ringd.fullname" . }}
{{- $auth := .Values.auth }}
{{- $selector := include "ringd.selector" (list . "member") }}
{{- $usesJwt := and $auth.rbac.create $auth.token.enabled (eq $auth.token.type "jwt") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "ringd.metadata" (list . "" "member") | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-headless
  # No member is ready before all have started and bootstrapped the cluster.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "ringd.labels" (list . "member" .Values.podLabels) | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "ringd.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if .Values.podAntiAffinityPreset }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinityPreset "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
          {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      {{- if .Values.startFromBackup.enabled }}
      {{- with .Values.startFromBackup }}
      initContainers:
        - name: restore
          {{- include "ringd.container" (list $ .resources false) | nindent 10 }}
          command: [ringctl, backup, restore]
          args: {{- include "ringd.restoreArgs" . | nindent 12 }}
          env:
            - {name: TMPDIR, value: /snapshot}
            {{- include "ringd.backupEnv" . | indent 12 }}
            {{- /* A pod that joins needs no backup. The list is fixed, so that scaling restarts no pod. */}}
            {{- $domain := include "ringd.domain" $ }}
            - name: RINGCTL_SKIP_IF_READY
              value: "{{ range until 3 }}{{ if . }},{{ end }}http://{{ $name }}-{{ . }}.{{ $domain }}:2381{{ end }}"
          {{- with .existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringd, readOnly: true}
            - {name: snapshot, mountPath: /snapshot}
            {{- if .existingClaim }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
            {{- include "ringd.backupMounts" . | indent 12 }}
      {{- end }}
      {{- end }}
      containers:
        - name: ringd
          {{- include "ringd.container" (list . .Values.resources .Values.ioUring.enabled) | nindent 10 }}
          command: [ringd]
          args: {{- include "ringd.args" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: ETCD_DATA_DIR, value: /var/lib/ringd/data}
            - name: ETCD_INITIAL_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: initial-cluster}
            {{- /* The variable rules out the flag --endpoints, so it is set only if a certificate needs the name. */}}
            {{- $endpoint := and $auth.client.secureTransport (include "ringd.clientUrl" (list . "$(POD_NAME)")) }}
            {{- include "ringd.clientEnv" (list . $endpoint) | indent 12 }}
            {{- include "ringd.settings" . | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- /* The Service must reach a standby or fenced cluster, which itself refuses what would be stale. */}}
          {{- $ready := "/readyz?exclude=current_data" }}
          {{- range $probe, $path := dict "startupProbe" "/livez" "livenessProbe" "/livez" "readinessProbe" $ready }}
          {{- $settings := get $.Values $probe }}
          {{- if $settings.enabled }}
          {{ $probe }}:
            {{- set (omit $settings "enabled") "httpGet" (dict "path" $path "port" "metrics") | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringd}
            - {name: tmp, mountPath: /var/tmp}
            {{- $secrets := dict "root" $auth.rbac.create "token" $usesJwt
              "peer" $auth.peer.secureTransport "client" $auth.client.secureTransport }}
            {{- range $volume, $isUsed := $secrets }}
            {{- if $isUsed }}
            - {name: {{ $volume }}, mountPath: /etc/ringd/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if or .Values.startFromBackup.enabled .Values.startFromSnapshot.enabled }}
            - {name: snapshot, mountPath: /snapshot, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if $auth.rbac.create }}
        - name: root
          secret:
            secretName: {{ include "ringd.passwordSecret" . | quote }}
            items: [{key: {{ include "ringd.passwordKey" . | quote }}, path: password}]
        {{- end }}
        {{- if $usesJwt }}
        {{- with $auth.token.privateKey }}
        - name: token
          secret:
            secretName: {{ .existingSecret | default (include "ringd.tokenSecret" $) | quote }}
            items: [{key: {{ and .existingSecret .filename | default "jwt-token.pem" | quote }}, path: key.pem}]
        {{- end }}
        {{- end }}
        {{- range list "peer" "client" }}
        {{- if get $secrets . }}
        {{- include "ringd.tlsVolume" (list $ . true) | nindent 8 }}
        {{- end }}
        {{- end }}
        {{- if .Values.startFromBackup.enabled }}
        - {name: snapshot, emptyDir: {}}
        {{- with .Values.startFromBackup.existingClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- include "ringd.backupVolumes" .Values.startFromBackup | indent 8 }}
        {{- else if .Values.startFromSnapshot.enabled }}
        - name: snapshot
          persistentVolumeClaim: {claimName: {{ quote .Values.startFromSnapshot.existingClaim }}, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  {{- with .Values.persistence }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .accessModes }}
        {{- with coalesce .storageClass ($.Values.global).storageClass ($.Values.global).defaultStorageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .size }}}
  {{- end }}
  {{- end }}
