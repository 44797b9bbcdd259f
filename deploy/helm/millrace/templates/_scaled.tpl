{{/*
The pods of a role that keeps no data. A StatefulSet gives them DNS names, which the cluster's certificate covers; those of
a Deployment have none. Takes a list: the root context, the role, and the number of pods or nil for an autoscaler's.
*/}}
{{- define "millrace.scaled" -}}
{{- $role := index . 1 -}}
{{- $replicas := index . 2 -}}
{{- with index . 0 -}}
{{- $name := include "millrace.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $role }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  {{- if not (kindIs "invalid" $replicas) }}
  replicas: {{ $replicas }}
  {{- end }}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  template: {{- include "millrace.pod" (list . $role) | nindent 4 }}
{{- end -}}
{{- end -}}
