{{- $name := include "millrace.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: api
    millrace/job: {{ $name }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
    millrace/serves-clients: "true"
  ports:
    - {name: {{ ternary "http" "https" (empty .Values.tls.existingSecret) }}, port: {{ .Values.service.port }}, targetPort: http}
{{- if ne .Values.metadata "store" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  clusterIP: None
  {{- /* Nodes must find each other to become ready, and while they stop. */}}
  publishNotReadyAddresses: true
  selector: {{- include "millrace.selector" . | nindent 4 }}
  {{- if include "millrace.isCluster" . }}
  ports:
    - {name: tcp-cluster, port: 9080}
    - {name: tcp-forward, port: 9081}
  {{- end }}
{{- end }}
