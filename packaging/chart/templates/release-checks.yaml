{{- include "ringd.fillEmptyKeys" . -}}
{{- /* Values that the installed release or its claims cannot follow. `helm template` sees neither. */}}
{{- $auth := .Values.auth }}
{{- $name := include "ringd.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $live := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $pod := dig "spec" "template" "spec" dict $live }}
{{- $runbook := "docs/runbooks/certificate-expiry.md#in-the-helm-chart" }}

{{- $members := (lookup "v1" "ConfigMap" $namespace (print $name "-members")).data }}
{{- if $members }}
{{- if not (contains (include "ringd.peerUrl" (list . (print $name "-0"))) (get $members "initial-cluster")) }}
{{- fail "auth.peer.secureTransport and clusterDomain cannot change: the cluster stores its members' peer URLs" }}
{{- end }}
{{- else if .Release.IsUpgrade }}
{{- if lookup "v1" "Service" $namespace (print $name "-headless") }}
{{- fail (printf "%s has no ConfigMap %s-members, so another chart made it; see docs/start/helm.md#move-from-bitnamis-etcd-chart" $name $name) }}
{{- end }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $labels := .spec.selector.matchLabels | default dict }}
{{- $isOfRelease := eq (get $labels "app.kubernetes.io/instance") $.Release.Name }}
{{- /* An application may embed this chart a second time, under another name. */}}
{{- $isOfChart := or $.Chart.IsRoot (eq (get $labels "app.kubernetes.io/name") (include "ringd.name" $)) }}
{{- if and $isOfRelease $isOfChart (eq (get $labels "app.kubernetes.io/component") "member") }}
{{- fail (printf "nameOverride and fullnameOverride cannot change: an empty cluster %s would replace %s" $name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- $oldClaim := "" }}
{{- range until (ternary (int .Values.replicaCount) 0 .Values.persistence.enabled) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .) }}
{{- /* A claim that was provisioned ahead lacks the StatefulSet's labels. */}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/component" "" $claim) "member" }}
{{- $oldClaim = $oldClaim | default $claim.metadata.name }}
{{- end }}
{{- end }}

{{- /* A generated Secret cannot take the place of one that the pods use: clients and peers know only that one. */}}
{{- $generated := dict }}
{{- if and $auth.rbac.create (not (or $auth.rbac.rootPassword $auth.rbac.existingSecret)) }}
{{- $_ := set $generated "root" $name }}
{{- end }}
{{- range $side, $tls := pick $auth "peer" "client" }}
{{- if and $tls.secureTransport (not (or $tls.existingSecret $tls.issuerRef)) }}
{{- $_ := set $generated $side (include "ringd.tlsSecret" (list $ $side)) }}
{{- end }}
{{- end }}
{{- range $pod.volumes }}
{{- if and .secret (hasKey $generated .name) }}
{{- $used := .secret.secretName }}
{{- $exists := lookup "v1" "Secret" $namespace $used }}
{{- $isGenerated := eq $used (get $generated .name) }}
{{- if and $exists (not $isGenerated) }}
{{- fail (printf "the pods use the Secret %s, and a generated one would lock their clients or peers out; keep auth.%s.%s"
  $used (eq .name "root" | ternary "rbac" .name) (hasSuffix "-tls-issued" $used | ternary "issuerRef" "existingSecret")) }}
{{- else if and $isGenerated (not $exists) }}
{{- fail (print "the Secret " $used " is gone, and a new one would lock the pods' clients or peers out. Put it back with "
  "`helm -n " $namespace " get manifest " $.Release.Name " | kubectl create -f-`. To replace a certificate, see " $runbook) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $auth.rbac.create }}
{{- $secret := lookup "v1" "Secret" $namespace (include "ringd.passwordSecret" .) }}
{{- with $secret.data }}
{{- $password := get . (include "ringd.passwordKey" $) | b64dec }}
{{- if or (gt (len $password) 72) (not (regexMatch "^[^\r\n\ufeff]+$" $password)) }}
{{- fail (printf "the Secret's key %s must hold a password of 1 to 72 bytes without a line end or BOM" (include "ringd.passwordKey" $)) }}
{{- end }}
{{- if and $auth.rbac.rootPassword (ne $auth.rbac.rootPassword $password) }}
{{- fail "auth.rbac.rootPassword cannot change root's password; use `ringctl user passwd` and auth.rbac.existingSecret" }}
{{- end }}
{{- end }}
{{- if and $live (not (or $auth.rbac.existingSecret (toJson $pod | regexMatch "(?i)root.password"))) }}
{{- fail "auth.rbac.create cannot close an open cluster without auth.rbac.existingSecret, whose password its clients need" }}
{{- end }}
{{- if and $oldClaim (hasKey $generated "root") (not $secret) }}
{{- $remedy := "give its root password, or a new one if it was open, as auth.rbac.rootPassword or existingSecret" }}
{{- fail (printf "a generated password would not fit the cluster on the claim %s; %s" $oldClaim $remedy) }}
{{- end }}
{{- end }}

{{- /* Only cert-manager can add a name. Helm cannot parse a certificate, so this searches its bytes for a dNSName. */}}
{{- with $auth.client }}
{{- if and .secureTransport .extraDnsNames (not .issuerRef) }}
{{- $secret := include "ringd.tlsSecret" (list $ "client") }}
{{- $file := dig "data" (and .existingSecret .certFilename | default "tls.crt") "" (lookup "v1" "Secret" $namespace $secret) }}
{{- $bytes := "" }}
{{- range b64dec $file | splitList "-----" }}{{ $bytes = printf "%s%x" $bytes (nospace . | b64dec) }}{{ end }}
{{- range $host := .extraDnsNames }}
{{- $wildcard := regexReplaceAll "^[^.]+" $host "*" }}
{{- if and $file (not (regexMatch (printf "82(81)?(%02x%x|%02x%x)" (len $host) $host (len $wildcard) $wildcard) $bytes)) }}
{{- fail (print "the certificate in the Secret " $secret " lacks " $host ", and the chart cannot add a name to it. Remove "
  "the name from auth.client.extraDnsNames, or replace the certificate as in " $runbook) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Members that have data skip a restore, and the release would be healthy with other data than was asked for. */}}
{{- range $key, $source := pick .Values "startFromBackup" "startFromSnapshot" }}
{{- if $source.enabled }}
{{- $pods := toJson $pod }}
{{- $arguments := print "--initial-snapshot=/snapshot/" $source.snapshotFilename }}
{{- if eq $key "startFromBackup" }}{{ $arguments = include "ringd.restoreArgs" $source | fromYamlArray }}{{ end }}
{{- $claim := and $source.existingClaim (printf `"claimName":%q` $source.existingClaim) | default "" }}
{{- $isUnchanged := and (contains (toJson $arguments) $pods) (contains $claim $pods) }}
{{- /* A restore that has not succeeded yet can be corrected. */}}
{{- $isRestoring := and (contains "--initial-snapshot=" $pods) (not ($live.status).readyReplicas) }}
{{- if and (or $live $oldClaim) (not (or $isUnchanged $isRestoring)) }}
{{- fail (print $key " would restore nothing, because " ($oldClaim | default $name) " belongs to an existing cluster. To keep "
  "that cluster's data, set " $key ".enabled=false. To replace it, first delete the StatefulSet " $name " and its claims") }}
{{- end }}
{{- end }}
{{- end }}
