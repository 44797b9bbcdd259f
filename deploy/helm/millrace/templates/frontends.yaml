{{- if .Values.frontends.enabled }}
{{- $name := include "millrace.name" . -}}
apiVersion: apps/v1
{{- /* Frontends keep no data. A StatefulSet gives them DNS names, which the cluster's certificate covers. */}}
kind: StatefulSet
metadata:
  name: {{ $name }}-frontend
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
      app.kubernetes.io/component: frontend
  template: {{- include "millrace.pod" (list . "frontend") | nindent 4 }}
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
