{{- include "ringd.fillEmptyKeys" . -}}
{{- if .Values.pdb.create -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "ringd.metadata" (list . "" "member") | nindent 2 }}
spec:
  {{- if dig "minAvailable" "" .Values.pdb | toString }}
  minAvailable: {{ .Values.pdb.minAvailable }}
  {{- else }}
  maxUnavailable: {{ toString .Values.pdb.maxUnavailable | default "1" }}
  {{- end }}
  selector:
    matchLabels: {{- include "ringd.selector" (list . "member") | nindent 6 }}
{{- end }}
