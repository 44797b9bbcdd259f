{{/* The pod template. Takes a list: the root context, and "node", "frontend", "worker" or "cache". */}}
{{- define "millrace.pod" -}}
{{- $role := index . 1 -}}
{{- with index . 0 -}}
{{- $name := include "millrace.name" . -}}
{{- $cluster := include "millrace.isCluster" . -}}
{{- $clusterTls := and $cluster .Values.cluster.tls.enabled -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.existingSecret) -}}
{{- $selector := set (include "millrace.selector" . | fromYaml) "app.kubernetes.io/component" $role -}}
{{- $isCache := eq $role "cache" -}}
{{- $auth := and .Values.auth.enabled (not $isCache) -}}
{{- $ca := .Values.locationCa | default dict -}}
{{- $hasCa := and (or $ca.existingSecret $ca.existingConfigMap) (not $isCache) -}}
{{- $own := ternary .Values (get .Values (printf "%ss" $role)) (eq $role "node") -}}
{{- $settings := deepCopy .Values.settings -}}
{{- $env := .Values.env -}}
{{- /* Common settings that a role would refuse are meant for the nodes. */}}
{{- if and (ne $role "node") (eq (toString $settings.channels) "0") }}{{ $_ := unset $settings "channels" }}{{ end -}}
{{- if eq $role "frontend" }}{{ $_ := unset $settings "tasks" }}{{ end -}}
{{- if and (eq $role "worker") $settings.tasks -}}
{{- $_ := set $settings "tasks" (without (toString $settings.tasks | nospace | splitList ",") "sweep" | join "," | default "none") -}}
{{- end -}}
{{- if $isCache -}}
{{- $shared := include "millrace.sharedWithCaches" . | splitList " " -}}
{{- range keys $settings }}{{ if not (has . $shared) }}{{ $_ := unset $settings . }}{{ end }}{{ end -}}
{{- $env = list -}}
{{- range .Values.env -}}
{{- if or (not (hasPrefix "MILLRACE_" .name)) (has (trimPrefix "MILLRACE_" .name | lower | replace "_" "-") $shared) -}}
{{- $env = append $env . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := $own.settings }}{{ $_ := set $settings $key $value }}{{ end -}}
metadata:
  labels: {{- merge (dict "millrace/serves-clients" (toString (not $isCache))) $selector .Values.podLabels | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  serviceAccountName: {{ $name }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
  securityContext: {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- range $key, $value := set (pick .Values "nodeSelector" "tolerations" "priorityClassName") "imagePullSecrets" .Values.image.pullSecrets }}
  {{- if $value }}
  {{ $key }}: {{- toYaml $value | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- if $cluster }}
  {{- $hosts := and (eq $role "node") (eq .Values.cluster.spreadHosts "required") }}
  {{- $zones := or (and (eq $role "node") (eq .Values.cluster.spreadZones "required")) (and $isCache (eq .Values.caches.spreadZones "required")) }}
  {{- if $hosts }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- toYaml $selector | nindent 14 }}
  {{- else }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- toYaml $selector | nindent 16 }}
  {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $zones }}
      labelSelector:
        matchLabels: {{- toYaml $selector | nindent 10 }}
  {{- end }}
  containers:
    - name: millrace
      image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      {{- /* Flags, because a misspelled flag fails the start and a misspelled variable is ignored. */}}
      args:
        - server
        {{- range $key, $value := $settings }}
        - {{ printf "--%s=%s" $key (ternary $value (toJson $value) (kindIs "string" $value)) | replace "$" "$$" | quote }}
        {{- end }}
      {{- /* Variables, because the commands of `kubectl exec` read them too. */}}
      env:
        - {name: MILLRACE_DATA_DIR, value: /data/millrace}
        - {name: MILLRACE_HTTP_ADDR, value: "{{ $any }}:8080"}
        {{- with .Values.store }}
        - {name: MILLRACE_STORE, value: {{ replace "$" "$$" . | quote }}}
        {{- end }}
        {{- if eq .Values.metadata "store" }}
        - {name: MILLRACE_METADATA, value: store}
        {{- end }}
        {{- if not $isCache }}
        - {name: MILLRACE_AUTH, value: {{ ternary "tokens" "none" .Values.auth.enabled }}}
        {{- end }}
        {{- if $auth }}
        - {name: MILLRACE_ROOT_TOKEN_FILE, value: /etc/millrace/auth/root-token}
        {{- end }}
        {{- if .Values.tls.existingSecret }}
        - {name: MILLRACE_TLS_CERT, value: /etc/millrace/tls/tls.crt}
        - {name: MILLRACE_TLS_KEY, value: /etc/millrace/tls/tls.key}
        {{- end }}
        {{- if $hasCa }}
        - {name: MILLRACE_LOCATION_CA, value: /etc/millrace/location-ca/ca.crt}
        {{- end }}
        {{- if $cluster }}
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: MILLRACE_ZONE
          valueFrom:
            fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
        - {name: MILLRACE_CONFIG, value: "/etc/millrace/members/{{ ternary "$(POD_NAME)" $role (eq $role "node") }}.toml"}
        - {name: MILLRACE_CLUSTER, value: {{ printf "%s.%s" $name .Release.Namespace | quote }}}
        - {name: MILLRACE_CLUSTER_ADDR, value: "{{ $any }}:9080"}
        {{- if not $isCache }}
        - {name: MILLRACE_FORWARD_ADDR, value: "{{ $any }}:9081"}
        {{- end }}
        - {name: MILLRACE_CLUSTER_ADVERTISE, value: "$(POD_NAME).{{ include "millrace.domain" . }}:9080"}
        {{- if $clusterTls }}
        - {name: MILLRACE_CLUSTER_TLS_CA, value: /etc/millrace/cluster-tls/ca.crt}
        - {name: MILLRACE_CLUSTER_TLS_CERT, value: /etc/millrace/cluster-tls/tls.crt}
        - {name: MILLRACE_CLUSTER_TLS_KEY, value: /etc/millrace/cluster-tls/tls.key}
        {{- else }}
        - {name: MILLRACE_CLUSTER_PLAIN, value: "true"}
        {{- end }}
        {{- end }}
        {{- with $env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $own.envFrom | default .Values.envFrom }}
      envFrom: {{- toYaml . | nindent 8 }}
      {{- end }}
      ports:
        - {name: http, containerPort: 8080}
        {{- if $cluster }}
        - {name: cluster, containerPort: 9080}
        {{- if not $isCache }}
        - {name: forward, containerPort: 9081}
        {{- end }}
        {{- end }}
      {{- /* /livez succeeds while a node recovers or waits for a quorum or its store, so no startup probe is needed. */}}
      livenessProbe:
        httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      {{- /* /readyz fails when another node would serve better. A standalone node has no other. */}}
      readinessProbe:
        httpGet: {path: {{ ternary "/health" "/readyz" (empty $cluster) }}, port: http, scheme: {{ $scheme }}}
        {{- if and $cluster (eq $role "node") }}
        {{- /* Not minReadySeconds: evictions ignore it, and so do some versions' updates of parallel pods. */}}
        initialDelaySeconds: {{ .Values.cluster.readyDelaySeconds }}
        {{- end }}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 3
      {{- if and $cluster (not $isCache) }}
      {{- /* Keep serving until the Service has stopped sending new connections. */}}
      lifecycle:
        preStop:
          sleep: {seconds: 5}
      {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {{- $own.resources | toYaml | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      {{- $secrets := dict }}
      {{- if $auth }}{{ $_ := set $secrets "auth" (include "millrace.tokenSecret" .) }}{{ end }}
      {{- if $clusterTls }}{{ $_ := set $secrets "cluster-tls" (include "millrace.clusterSecret" .) }}{{ end }}
      {{- with .Values.tls.existingSecret }}{{ $_ := set $secrets "tls" . }}{{ end }}
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- if $cluster }}
        - {name: members, mountPath: /etc/millrace/members, readOnly: true}
        {{- end }}
        {{- range $volume, $_ := $secrets }}
        - {name: {{ $volume }}, mountPath: /etc/millrace/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- if $hasCa }}
        - {name: location-ca, mountPath: /etc/millrace/location-ca, readOnly: true}
        {{- end }}
        {{- with .Values.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- if or (ne $role "node") (eq .Values.metadata "store") }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- if $cluster }}
    - name: members
      configMap: {name: {{ $name }}-members}
    {{- end }}
    {{- range $volume, $secret := $secrets }}
    - name: {{ $volume }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288} # 0440
    {{- end }}
    {{- if $hasCa }}
    - name: location-ca
      {{- if $ca.existingSecret }}
      secret:
        secretName: {{ quote $ca.existingSecret }}
      {{- else }}
      configMap:
        name: {{ quote $ca.existingConfigMap }}
      {{- end }}
        items: [{key: {{ $ca.key | default "ca.crt" | quote }}, path: ca.crt}]
    {{- end }}
    {{- with .Values.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}
{{- end -}}

{{/* The specification of a node's volume claim. */}}
{{- define "millrace.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .Values.persistence.size }}}
{{- end -}}
