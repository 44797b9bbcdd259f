{{- if (.Values.grafanaDashboard).enabled }}
{{- $labels := .Values.grafanaDashboard.labels | default (dict "grafana_dashboard" "1") -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "millrace.name" . }}-dashboard
  labels: {{- merge (include "millrace.labels" . | fromYaml) $labels | toYaml | nindent 4 }}
  {{- with .Values.grafanaDashboard.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  millrace.json: {{ .Files.Get "files/millrace.json" | toJson }}
{{- end }}
