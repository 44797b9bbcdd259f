{{- if (.Values.prometheusRule).enabled }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "prometheusRule.enabled requires serviceMonitor.enabled: the alerts select what that monitor scrapes" }}
{{- end }}
{{- $name := include "millrace.name" . -}}
{{- $own := printf "namespace=%q,job=%q" .Release.Namespace $name -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- merge (include "millrace.labels" . | fromYaml) (.Values.prometheusRule.labels | default dict) | toYaml | nindent 4 }}
spec:
  {{- .Files.Get "files/millrace.rules.yaml" | replace `job=~".*millrace.*"` $own | fromYaml | toYaml | nindent 2 }}
{{- end }}
