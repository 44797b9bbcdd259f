{{- /*
Generated once, then read back with `lookup`. They outlive the release, like its volumes. They are immutable, so a tool
that renders without `lookup` fails to apply new ones instead of replacing the token and the CA at every sync.
*/}}
{{- define "millrace.secret" }}
{{- $root := index . 0 }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{- include "millrace.labels" $root | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data: {{- index . 2 | toYaml | nindent 2 }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "millrace.tokenSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data | default (dict "root-token" (randAlphaNum 48 | b64enc)) }}
{{- include "millrace.secret" (list . $name $data) }}
{{- end }}

{{- if and (include "millrace.isCluster" .) .Values.cluster.tls.enabled (not .Values.cluster.tls.existingSecret) }}
{{- /* No pod mounts the CA's key. */}}
{{- $caName := printf "%s-cluster-ca" (include "millrace.name" .) }}
{{- $ca := (lookup "v1" "Secret" .Release.Namespace $caName).data }}
{{- $name := include "millrace.clusterSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $ca }}
{{- if $data }}
{{- fail (printf "the Secret %s exists, but its CA %s is missing: restore it, or set cluster.tls.existingSecret=%s" $name $caName $name) }}
{{- end }}
{{- $new := genCA $caName 10950 }}
{{- $ca = dict "ca.crt" (b64enc $new.Cert) "ca.key" (b64enc $new.Key) }}
{{- end }}
{{- if not $data }}
{{- $signer := buildCustomCert (get $ca "ca.crt") (get $ca "ca.key") }}
{{- $new := genSignedCert (include "millrace.name" .) nil (list (printf "*.%s" (include "millrace.domain" .))) 3650 $signer }}
{{- $data = dict "ca.crt" (get $ca "ca.crt") "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- include "millrace.secret" (list . $caName $ca) }}
{{- include "millrace.secret" (list . $name $data) }}
{{- end }}
