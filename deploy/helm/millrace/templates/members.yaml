{{- /*
One settings file per pod. A change restarts nothing, on purpose: node IDs change while a node is lost, when a rolling
restart would interrupt the quorum.
*/}}
{{- if include "millrace.isCluster" . }}
{{- $name := include "millrace.name" . }}
{{- $ids := include "millrace.nodeIds" . | splitList "," }}
{{- $own := dict }}
{{- $peers := list }}
{{- $disks := list }}
{{- range $ordinal, $id := $ids }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $_ := set $own $pod (printf "node-id = %s" $id) }}
{{- $peers = append $peers (printf "%s=%s.%s:9080" $id $pod (include "millrace.domain" $)) }}
{{- if lt $ordinal 3 }}{{ $disks = append $disks (printf "disk://%s" $id) }}{{ end }}
{{- end }}
{{- range list "frontend" "worker" "cache" }}{{ $_ := set $own . (printf "role = %q" .) }}{{ end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  labels: {{- include "millrace.labels" . | nindent 4 }}
data:
  {{- range $file, $line := $own }}
  {{ $file }}.toml: |
    {{ $line }}
    peers = {{ join "," $peers | quote }}
    {{- if not $.Values.store }}
    express = {{ join "," $disks | quote }}
    {{- end }}
  {{- end }}
{{- end }}
