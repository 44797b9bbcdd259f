{{- /* Records what a rolling update cannot change, and refuses to change it. It outlives the release, like its volumes. */}}
{{- $name := printf "%s-shape" (include "millrace.name" .) }}
{{- $cluster := include "millrace.isCluster" . }}
{{- $shape := dict "nodes" (ternary "standalone" "cluster" (empty $cluster)) "store" (ternary "none" "bucket" (empty .Values.store)) "metadata" .Values.metadata }}
{{- if eq .Values.metadata "disk" }}
{{- $_ := set $shape "persistence.size" .Values.persistence.size }}
{{- $_ := set $shape "persistence.storageClass" .Values.persistence.storageClass }}
{{- end }}
{{- if $cluster }}
{{- $_ := set $shape "cluster.tls.enabled" (toString .Values.cluster.tls.enabled) }}
{{- $_ := set $shape "cluster.domain" .Values.cluster.domain }}
{{- $_ := set $shape "settings.election-timeout" (get .Values.settings "election-timeout" | toString) }}
{{- $_ := set $shape "settings.lease-ttl" (get .Values.settings "lease-ttl" | toString) }}
{{- end }}
{{- $ids := include "millrace.nodeIds" . | splitList "," }}

{{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
{{- $before := . }}
{{- $changes := list }}
{{- range $key, $value := $shape }}
{{- if and (hasKey $before $key) (ne (get $before $key) $value) }}
{{- $changes = append $changes (printf "%s from %q to %q" $key (get $before $key) $value) }}
{{- end }}
{{- end }}
{{- $idsBefore := splitList "," $before.nodeIds }}
{{- if lt (len $ids) (len $idsBefore) }}
{{- $changes = append $changes (printf "nodes from %d to %d" (len $idsBefore) (len $ids)) }}
{{- else }}
{{- $replaced := 0 }}
{{- range $ordinal, $id := $idsBefore }}{{ if ne $id (index $ids $ordinal) }}{{ $replaced = add1 $replaced }}{{ end }}{{ end }}
{{- if gt $replaced 1 }}
{{- $changes = append $changes (printf "more than one of cluster.nodeIds at a time, from %s to %s" $before.nodeIds (join "," $ids)) }}
{{- end }}
{{- end }}
{{- if $changes }}
{{- fail (printf "cannot change %s: the release's data or running nodes depend on it. Keep the previous values, or see \"Change the shape\" in docs/operate/kubernetes.md. They are recorded in the ConfigMap %s" (join ", " $changes) $name) }}
{{- end }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data: {{- set $shape "nodeIds" (join "," $ids) | toYaml | nindent 2 }}
