{{- include "ringd.fillEmptyKeys" . -}}
{{- /* Outside the pod template, so that scaling restarts no member, and every start reads the current list. */ -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "ringd.metadata" (list . "-members" "member") | nindent 2 }}
data:
  initial-cluster: {{ include "ringd.initialCluster" . | quote }}
