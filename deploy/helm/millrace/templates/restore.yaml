{{- $name := include "millrace.name" . }}
{{- $namespace := .Release.Namespace }}
{{- if (.Values.restore).from }}
{{- if or (lookup "apps/v1" "StatefulSet" $namespace $name) (lookup "apps/v1" "Deployment" $namespace $name) }}
{{- fail "restore.from would stop this release's nodes: restore into a new release, with an empty store" }}
{{- end }}
{{- range until (int .Values.nodes) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .) }}
{{- if and $claim (not (dig "metadata" "labels" "helm.sh/chart" "" $claim)) }}
{{- fail (printf "restore.from requires new volumes, but the claim %s exists: use another release name, or delete the old claims" $claim.metadata.name) }}
{{- end }}
{{- end }}

{{- /* The first node's pod, with another command. */}}
{{- $pod := include "millrace.pod" (list . "node") | replace "$(POD_NAME)" (printf "%s-0" $name) | fromYaml }}
{{- $container := omit (first $pod.spec.containers) "ports" "livenessProbe" "readinessProbe" "lifecycle" }}
{{- $args := list "restore" }}
{{- with .Values.restore.tokens }}{{ $args = append $args (printf "--tokens=%s" .) }}{{ end }}
{{- range prepend (.Values.restore.args | default list) (printf "--from=%s" .Values.restore.from) }}
{{- $args = append $args (replace "$" "$$" .) }}
{{- end }}
{{- $_ := set $container "args" (concat $args (rest $container.args)) }}
{{- $tmp := list (dict "name" "TMPDIR" "value" "/data") }}
{{- range $container.env }}{{ if eq .name "TMPDIR" }}{{ $tmp = list }}{{ end }}{{ end }}
{{- $_ = set $container "env" (concat $container.env $tmp) }}
{{- $_ = set $pod.spec "containers" (list $container) }}
{{- $_ = set $pod.spec "restartPolicy" "Never" }}
{{- $_ = set $pod.metadata.labels "app.kubernetes.io/component" "restore" }}
{{- $_ = set $pod.metadata.labels "millrace/serves-clients" "false" }}
{{- if eq .Values.metadata "disk" }}
{{- $data := dict "name" "data" "persistentVolumeClaim" (dict "claimName" (printf "data-%s-0" $name)) }}
{{- $_ = set $pod.spec "volumes" (append ($pod.spec.volumes | default list) $data) }}
{{- /* The StatefulSet later finds this claim by its name. */}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{- include "millrace.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec: {{- include "millrace.claim" . | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  backoffLimit: 2
  podReplacementPolicy: Failed
  template: {{- toYaml $pod | nindent 4 }}
{{- else }}
{{- /* If the restore has written nothing yet, the nodes would start an empty cell. */}}
{{- $job := lookup "batch/v1" "Job" $namespace (printf "%s-restore" $name) }}
{{- if and $job (not (dig "status" "succeeded" 0 $job)) }}
{{- fail (printf "the Job %s-restore has not succeeded: wait for it, or delete it to start the nodes anyway" $name) }}
{{- end }}
{{- end }}
