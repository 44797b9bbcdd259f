{{- /* A standalone node has none: it would block every drain of its machine. */}}
{{- if include "millrace.isCluster" . }}
{{- $roles := list "node" }}
{{- range list "frontend" "worker" "cache" }}{{ if (get $.Values (printf "%ss" .)).enabled }}{{ $roles = append $roles . }}{{ end }}{{ end }}
{{- range $role := $roles }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "millrace.name" $ }}-{{ $role }}
  labels: {{- include "millrace.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- /* A node that is not ready may still be a voter that the quorum needs. */}}
  unhealthyPodEvictionPolicy: {{ ternary "IfHealthyBudget" "AlwaysAllow" (eq $role "node") }}
  selector:
    matchLabels:
      {{- include "millrace.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
{{- end }}
{{- end }}
