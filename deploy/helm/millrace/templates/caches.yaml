{{- if and .Values.caches.enabled (not (.Values.restore).from) -}}
{{ include "millrace.scaled" (list . "cache" .Values.caches.replicas) }}
---
{{- /* For metrics only: caches serve no clients. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" . }}-cache
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    app.kubernetes.io/component: cache
    millrace/job: {{ include "millrace.name" . }}
spec:
  clusterIP: None
  selector:
    {{- include "millrace.selector" . | nindent 4 }}
    app.kubernetes.io/component: cache
  ports:
    - {name: {{ ternary "http" "https" (empty .Values.tls.existingSecret) }}, port: 8080, targetPort: http}
{{- end }}
