{{- if and .Values.workers.enabled (not (.Values.restore).from) }}
{{- $name := include "millrace.name" . }}
{{- $workers := .Values.workers }}
{{- /* The metric falls slowly by itself, so the default window of five minutes would only add to that. */}}
{{- $onePerMinute := dict "type" "Pods" "value" 1 "periodSeconds" 60 }}
{{- $behavior := dict "scaleDown" (dict "stabilizationWindowSeconds" 60 "policies" (list $onePerMinute)) -}}
{{ include "millrace.scaled" (list . "worker" (ternary $workers.minReplicas nil (eq $workers.autoscaler "none"))) }}
{{- if eq $workers.autoscaler "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}-worker
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}-worker}
  minReplicas: {{ $workers.minReplicas }}
  maxReplicas: {{ $workers.maxReplicas }}
  metrics:
    - type: External
      external:
        metric:
          name: millrace_workers_wanted
          selector:
            matchLabels: {job: {{ $name }}}
        {{- /* One pod for each unit of the metric. The adapter must return one series: several would be added up. */}}
        target: {type: AverageValue, averageValue: "1"}
  behavior: {{- toYaml $behavior | nindent 4 }}
{{- else if eq $workers.autoscaler "keda" }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}-worker
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }}-worker}
  minReplicaCount: {{ $workers.minReplicas }}
  maxReplicaCount: {{ $workers.maxReplicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior: {{- toYaml $behavior | nindent 8 }}
  triggers:
    - type: prometheus
      metadata:
        serverAddress: {{ quote $workers.prometheusUrl }}
        query: {{ printf "max(millrace_workers_wanted{namespace=%q,job=%q})" .Release.Namespace $name | quote }}
        threshold: "1"
        {{- /* A missing metric is not a wish for no workers. */}}
        ignoreNullValues: "false"
{{- end }}
{{- end }}
