{{- if .Values.serviceMonitor.enabled }}
{{- $scheme := ternary "http" "https" (empty .Values.tls.existingSecret) -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- merge (include "millrace.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
      millrace/job: {{ include "millrace.name" . }}
  {{- /* The caches have their own Service, but belong to the same job. */}}
  jobLabel: millrace/job
  endpoints:
    - {{ merge (dict "port" $scheme "scheme" $scheme "path" "/metrics") .Values.serviceMonitor.endpoint | toJson }}
{{- end }}
