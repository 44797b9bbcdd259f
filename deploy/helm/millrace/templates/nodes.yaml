{{- include "millrace.checkValues" . }}
{{- if not (.Values.restore).from }}
{{- $name := include "millrace.name" . }}
{{- $pod := include "millrace.pod" (list . "node") }}
{{- $onBucketAlone := eq .Values.metadata "store" }}
{{- include "millrace.checkQuorum" (list . (sha256sum $pod)) -}}
apiVersion: apps/v1
{{- /* Unlike a StatefulSet, a Deployment replaces the pod of a dead machine. The new process fences the old one. */}}
kind: {{ ternary "Deployment" "StatefulSet" $onBucketAlone }}
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
  annotations:
    millrace/pod-checksum: {{ sha256sum $pod | quote }}
spec:
  replicas: {{ .Values.nodes }}
  selector:
    matchLabels:
      {{- include "millrace.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  template: {{- $pod | nindent 4 }}
  {{- if $onBucketAlone }}
  strategy: {type: Recreate}
  {{- else }}
  serviceName: {{ $name }}-peers
  {{- /* No node is ready before the others run. Updates still replace one pod at a time. */}}
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "millrace.claim" . | nindent 8 }}
  {{- end }}
{{- end }}
