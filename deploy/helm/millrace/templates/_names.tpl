{{/* Short enough for the suffix -frontend and the hash that a StatefulSet adds to its pods' labels. */}}
{{- define "millrace.name" -}}
{{- $name := ternary .Release.Name (printf "%s-millrace" .Release.Name) (contains "millrace" .Release.Name) -}}
{{- if gt (len $name) 43 -}}
{{- printf "%s-%s" ($name | trunc 34 | trimSuffix "-") (sha256sum $name | trunc 8) -}}
{{- else -}}
{{- $name -}}
{{- end -}}
{{- end -}}

{{/* Selects all pods. */}}
{{- define "millrace.selector" -}}
app.kubernetes.io/name: millrace
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "millrace.labels" -}}
{{ include "millrace.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* Empty for a standalone node. */}}
{{- define "millrace.isCluster" -}}
{{- if gt (int .Values.nodes) 1 }}true{{ end -}}
{{- end -}}

{{/* Every pod of a cluster is POD.DOMAIN. */}}
{{- define "millrace.domain" -}}
{{ include "millrace.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end -}}

{{/* Comma-separated, in the order of the pods. */}}
{{- define "millrace.nodeIds" -}}
{{ .Values.cluster.nodeIds | default (untilStep 1 (int (add1 .Values.nodes)) 1) | join "," }}
{{- end -}}

{{/* The settings that a cache takes from the common ones. It refuses most others. */}}
{{- define "millrace.sharedWithCaches" -}}
express express-near election-timeout lease-ttl connections-max http-idle-timeout stop-timeout log log-format
{{- end -}}

{{- define "millrace.tokenSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-root-token" (include "millrace.name" .)) }}
{{- end -}}

{{- define "millrace.clusterSecret" -}}
{{- $tls := .Values.cluster.tls -}}
{{ $tls.existingSecret | default (printf "%s-cluster-tls-%d" (include "millrace.name" .) (int $tls.serial)) }}
{{- end -}}
