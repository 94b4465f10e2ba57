{{- include "ringd.fillEmptyKeys" . -}}
{{- /* (list $ SUFFIX DATA). A Secret keeps its first content, and outlives the release as the volumes do. It is immutable
because `helm template` cannot look it up: applying new random content must fail, and not lock the members out. */}}
{{- define "ringd.secret" }}
{{- $ := first . }}
{{- if $.Values.auth.createSecrets }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace (print (include "ringd.fullname" $) (index . 1)) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "ringd.metadata" (list $ (index . 1) "member") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
immutable: true
data: {{- $live.data | default (last .) | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{- $name := include "ringd.fullname" . }}
{{- $auth := .Values.auth }}
{{- if and $auth.rbac.create (not $auth.rbac.existingSecret) }}
{{- $password := $auth.rbac.rootPassword | default (randAlphaNum 32) }}
{{- include "ringd.secret" (list . "" (dict "etcd-root-password" (b64enc $password))) }}
{{- end }}

{{- if and $auth.rbac.create $auth.token.enabled (eq $auth.token.type "jwt") (not $auth.token.privateKey.existingSecret) }}
{{- $kind := get (dict "ES256" "ecdsa" "RS256" "rsa") $auth.token.signMethod }}
{{- if not $kind }}{{ fail "this auth.token.signMethod needs auth.token.privateKey.existingSecret" }}{{ end }}
{{- $suffix := include "ringd.tokenSecret" . | trimPrefix $name }}
{{- include "ringd.secret" (list . $suffix (dict "jwt-token.pem" (genPrivateKey $kind | b64enc))) }}
{{- end }}

{{- range $side := list "peer" "client" }}
{{- $tls := get $auth $side }}
{{- if and $tls.secureTransport (not $tls.existingSecret) }}
{{- $suffix := printf "-%s-tls" $side }}
{{- $hosts := list (print "*." (include "ringd.domain" $)) }}
{{- if eq $side "client" }}
{{- range list $name (print $name "-headless") }}
{{- $short := print . "." $.Release.Namespace }}
{{- $hosts = concat $hosts (list . $short (print $short ".svc") (print $short ".svc." $.Values.clusterDomain)) }}
{{- end }}
{{- $domain := printf "*.%s-headless.%s" $name $.Release.Namespace }}
{{- $hosts = concat $hosts (list $domain (print $domain ".svc")) }}
{{- /* Most TLS libraries accept no wildcard before a single label, so this names every pod that replicaCount allows. */}}
{{- range until 9 }}{{ $hosts = append $hosts (printf "%s-%d.%s-headless" $name . $name) }}{{ end }}
{{- $hosts = concat $hosts (list "localhost") $tls.extraDnsNames | uniq }}
{{- end }}
{{- if $tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "ringd.metadata" (list $ $suffix "member") | nindent 2 }}
spec:
  secretName: {{ $name }}{{ $suffix }}-issued
  issuerRef: {{- toYaml $tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}-{{ $side }}
  dnsNames: {{- toYaml $hosts | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256}
{{- else }}
{{- $ca := genCAWithKey (printf "%s-%s-ca" $name $side) 3650 (genPrivateKey "ecdsa") }}
{{- $own := genSignedCertWithKey (printf "%s-%s" $name $side) nil $hosts 3650 $ca (genPrivateKey "ecdsa") }}
{{- $data := dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- include "ringd.secret" (list $ $suffix $data) }}
{{- end }}
{{- end }}
{{- end }}
