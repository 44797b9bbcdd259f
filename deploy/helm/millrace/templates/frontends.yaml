{{- if and .Values.frontends.enabled (not (.Values.restore).from) }}
{{- $name := include "millrace.name" . -}}
{{ include "millrace.scaled" (list . "frontend" nil) }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}-frontend
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}-frontend}
  minReplicas: {{ .Values.frontends.minReplicas }}
  maxReplicas: {{ .Values.frontends.maxReplicas }}
  metrics: {{- toYaml .Values.frontends.metrics | nindent 4 }}
  behavior:
    {{- /* The clients of a stopped frontend reconnect to the others. */}}
    scaleDown:
      policies:
        - {type: Pods, value: 1, periodSeconds: 60}
{{- end }}
