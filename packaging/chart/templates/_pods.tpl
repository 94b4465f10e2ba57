{{/* What the pods of the members, the backup and the hook have in common. */}}

{{/* (list $ CONTEXT). OpenShift assigns the IDs itself, and refuses a pod that has others. */}}
{{- define "ringd.securityContext" -}}
{{- $context := ternary (omit (last .) "enabled") dict (last .).enabled }}
{{- $adapt := ((((first .).Values.global).compatibility).openshift).adaptSecurityContext | default "disabled" }}
{{- if or (eq $adapt "force") (and (eq $adapt "auto") ((first .).Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{- define "ringd.pod" -}}
automountServiceAccountToken: false
{{- /* A Service named etcd would add ETCD_* variables. */}}
enableServiceLinks: false
{{- with .Values.serviceAccount.name }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with concat ((.Values.global).imagePullSecrets | default list) .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ ternary (dict "name" .) . (kindIs "string" .) | toJson }}
  {{- end }}
{{- end }}
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- include "ringd.securityContext" (list . .Values.podSecurityContext) | nindent 2 }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* (list $ RESOURCES USES-IO-URING) */}}
{{- define "ringd.container" -}}
{{- $ := first . }}
{{- with $.Values.image }}
{{- $name := list (($.Values.global).imageRegistry | default .registry) .repository | compact | join "/" }}
{{- $version := ternary (print ":" (.tag | default $.Chart.AppVersion)) (print "@" .digest) (empty .digest) -}}
image: {{ print $name $version | quote }}
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- index . 1 | default dict | toYaml | nindent 2 }}
{{- $context := include "ringd.securityContext" (list $ $.Values.containerSecurityContext) | fromYaml }}
{{- if last . }}
{{- $_ := set $context "seccompProfile" (dict "type" "Localhost" "localhostProfile" $.Values.ioUring.localhostProfile) }}
{{- end }}
securityContext: {{- toYaml $context | nindent 2 }}
{{- end }}

{{/* (list $ ENDPOINTS): the variables with which ringctl acts as root. */}}
{{- define "ringd.clientEnv" -}}
{{- $ := first . }}
{{- with last . }}
- {name: ETCDCTL_ENDPOINTS, value: {{ quote . }}}
{{- end }}
{{- if $.Values.auth.rbac.create }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "ringd.passwordSecret" $ | quote }}, key: {{ include "ringd.passwordKey" $ | quote }}}
{{- end }}
{{- if $.Values.auth.client.secureTransport }}
- {name: ETCDCTL_CACERT, value: /etc/ringd/client/ca.crt}
{{- end }}
{{- if $.Values.auth.client.enableAuthentication }}
- {name: ETCDCTL_CERT, value: /etc/ringd/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/ringd/client/tls.key}
{{- end }}
{{- end }}

{{/* (list $ "client"|"peer" WITH-KEY). The files have the same names whatever the Secret calls them. */}}
{{- define "ringd.tlsVolume" -}}
{{- $side := index . 1 }}
{{- $tls := get (first .).Values.auth $side -}}
- name: {{ $side }}
  secret:
    secretName: {{ include "ringd.tlsSecret" (list (first .) $side) | quote }}
    items:
      - {key: {{ and $tls.existingSecret $tls.caFilename | default "ca.crt" | quote }}, path: ca.crt}
      {{- if last . }}
      - {key: {{ and $tls.existingSecret $tls.certFilename | default "tls.crt" | quote }}, path: tls.crt}
      - {key: {{ and $tls.existingSecret $tls.certKeyFilename | default "tls.key" | quote }}, path: tls.key}
      {{- end }}
{{- end }}

{{/* These three take the values of `backup` or `startFromBackup`, and give a container the files of their Secrets. */}}
{{- define "ringd.backupEnv" -}}
{{- if .caSecret }}
- {name: SSL_CERT_FILE, value: /etc/ringd/bucket-ca/ca.crt}
{{- end }}
{{- if .googleKeySecret }}
- {name: GOOGLE_APPLICATION_CREDENTIALS, value: /etc/ringd/google/key.json}
{{- end }}
{{- end }}

{{- define "ringd.backupMounts" -}}
{{- range $name, $secret := dict "age" .identitySecret "bucket-ca" .caSecret "google" .googleKeySecret }}
{{- if $secret }}
- {name: {{ $name }}, mountPath: /etc/ringd/{{ $name }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{- define "ringd.backupVolumes" -}}
{{- with .identitySecret }}
- name: age
  secret: {secretName: {{ quote . }}}
{{- end }}
{{- with .caSecret }}
{{- /* A Secret from cert-manager also has the server's private key. */}}
- name: bucket-ca
  secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
{{- end }}
{{- with .googleKeySecret }}
- name: google
  secret: {secretName: {{ quote . }}, items: [{key: key.json, path: key.json}]}
{{- end }}
{{- end }}
