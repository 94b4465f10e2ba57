{{- include "ringd.fillEmptyKeys" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "ringd.metadata" (list . "" "member") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "ringd.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: {{ include "ringd.servicePort" . }}, targetPort: client}
---
apiVersion: v1
kind: Service
metadata: {{- include "ringd.metadata" (list . "-headless" "member") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "ringd.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
