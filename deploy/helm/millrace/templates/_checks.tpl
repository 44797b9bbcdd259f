{{/* What values.schema.json cannot check, or could not explain. */}}
{{- define "millrace.checkValues" -}}
{{- $cluster := include "millrace.isCluster" . -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name) -}}
{{- fail (printf "the release name must start with a letter and contain no dots, because Services are named after it (got %q)" .Release.Name) -}}
{{- end -}}
{{- with .Values -}}
{{- if not .image.repository -}}
{{- fail "image.repository is required: build the image with `make dist`, push it to your registry, and name it here" -}}
{{- end -}}
{{- if regexMatch "@|:[^/]*$" .image.repository -}}
{{- fail (printf "image.repository must not include a tag or digest (got %q): put it in image.tag" .image.repository) -}}
{{- end -}}
{{- if and .store (not (regexMatch "^(s3|gs|az)://[^/?]" .store)) -}}
{{- fail (printf "store must be an s3://, gs:// or az:// URL, or empty to use the nodes' volumes (got %q)" (regexReplaceAll "\\?.*|[^/]*@" .store "")) -}}
{{- end -}}
{{- if and (eq .metadata "store") (not .store) -}}
{{- fail "metadata=store requires store: set it to a bucket, such as s3://BUCKET/PREFIX?region=NAME" -}}
{{- end -}}
{{- if and (eq .metadata "store") $cluster -}}
{{- fail (printf "metadata=store requires nodes=1 (got %v): the nodes of a cluster keep metadata on their volumes" .nodes) -}}
{{- end -}}
{{- if and .frontends.enabled (not $cluster) -}}
{{- fail "frontends require a cluster: set nodes to 3 or 5" -}}
{{- end -}}
{{- if gt (int .frontends.minReplicas) (int .frontends.maxReplicas) -}}
{{- fail (printf "frontends.minReplicas (%v) must not exceed frontends.maxReplicas (%v)" .frontends.minReplicas .frontends.maxReplicas) -}}
{{- end -}}
{{- range $role := list "workers" "caches" -}}
{{- $values := get $.Values $role -}}
{{- if and $values.enabled (not $cluster) -}}
{{- fail (printf "%s require a cluster: set nodes to 3 or 5" $role) -}}
{{- end -}}
{{- range keys $values.settings -}}
{{- if has . (list "election-timeout" "lease-ttl" "express" "location" "home-grace") -}}
{{- fail (printf "move %s from %s.settings to settings: it must be the same in all pods" . $role) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with .workers -}}
{{- if and (ne .autoscaler "none") (gt (int .minReplicas) (int .maxReplicas)) -}}
{{- fail (printf "workers.minReplicas (%v) must not exceed workers.maxReplicas (%v)" .minReplicas .maxReplicas) -}}
{{- end -}}
{{- if and (eq .autoscaler "hpa") (eq (int .minReplicas) 0) -}}
{{- fail "workers.minReplicas=0 requires workers.autoscaler=keda: a HorizontalPodAutoscaler does not scale to zero" -}}
{{- end -}}
{{- if ne (eq .autoscaler "keda") (not (empty .prometheusUrl)) -}}
{{- fail "workers.autoscaler=keda and workers.prometheusUrl require each other" -}}
{{- end -}}
{{- if contains "sweep" (toString .settings.tasks) -}}
{{- fail "remove sweep from workers.settings.tasks: only nodes run it" -}}
{{- end -}}
{{- if eq (toString .settings.channels) "0" -}}
{{- fail "workers.settings.channels must be at least 1: workers exist to own channels" -}}
{{- end -}}
{{- end -}}
{{- if and .workers.enabled (has (toString .settings.balance) (list "off" "advise" "false")) -}}
{{- fail (printf "workers require settings.balance=on (got %v): otherwise no stream moves to a new worker" .settings.balance) -}}
{{- end -}}
{{- if and .caches.enabled (not .store) -}}
{{- fail "caches require store: they cannot read the nodes' volumes" -}}
{{- end -}}
{{- if and .caches.enabled (not ((.caches.resources).limits).memory) (not (hasKey .caches.settings "cache-bytes")) (not (hasKey .caches.settings "memory")) -}}
{{- fail "set caches.resources.limits.memory or caches.settings.cache-bytes: otherwise a cache takes half of its machine's memory" -}}
{{- end -}}
{{- $ofCaches := concat (include "millrace.sharedWithCaches" $ | splitList " ") (list "cache-bytes" "chunk-cache-bytes" "footer-cache-bytes") -}}
{{- range keys .caches.settings -}}
{{- if not (has . $ofCaches) -}}
{{- fail (printf "caches.settings.%s does not apply to a cache: remove it" .) -}}
{{- end -}}
{{- end -}}
{{- if and .cluster.nodeIds (ne (len .cluster.nodeIds) (int .nodes)) -}}
{{- fail (printf "cluster.nodeIds must list one ID for each of the %v nodes (got %d)" .nodes (len .cluster.nodeIds)) -}}
{{- end -}}
{{- if and .auth.existingSecret (not .auth.enabled) -}}
{{- fail "auth.existingSecret requires auth.enabled=true" -}}
{{- end -}}
{{- if and .cluster.tls.existingSecret (not .cluster.tls.enabled) -}}
{{- fail "cluster.tls.existingSecret requires cluster.tls.enabled=true" -}}
{{- end -}}
{{- if and (.locationCa).existingSecret (.locationCa).existingConfigMap -}}
{{- fail "set only one of locationCa.existingSecret and locationCa.existingConfigMap" -}}
{{- end -}}
{{- if and $cluster (not .store) (hasKey .settings "express") -}}
{{- fail "settings.express requires store: without one, the chart uses the disks of the first three nodes" -}}
{{- end -}}
{{- $names := keys .settings .workers.settings -}}
{{- range .env -}}
{{- if has .name (list "MILLRACE_ELECTION_TIMEOUT" "MILLRACE_LEASE_TTL") -}}
{{- fail (printf "move %s from env to settings, where the chart checks that an upgrade does not change it" .name) -}}
{{- end -}}
{{- if has .name (list "MILLRACE_CHANNELS" "MILLRACE_TASKS") -}}
{{- fail (printf "move %s from env to settings, where the chart adapts it to each role" .name) -}}
{{- end -}}
{{- if hasPrefix "MILLRACE_" .name }}{{ $names = append $names (trimPrefix "MILLRACE_" .name | lower | replace "_" "-") }}{{ end -}}
{{- end -}}
{{- range $names -}}
{{- if regexMatch "^(config|check|data-dir|store|metadata|http-addr|auth|root-token(-file)?|tls-.*|location-ca|node-id|peers|role|zone|cluster|cluster-.*|forward-.*)$" . -}}
{{- fail (printf "the chart manages the setting %s: remove it from settings and env, and see values.yaml for the value that controls it" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
A StatefulSet with parallel pods replaces its last pod even while another one is down. Refuses an upgrade in which that
would cost the quorum. Takes a list: the root context, and the checksum of the new pod template.
*/}}
{{- define "millrace.checkQuorum" -}}
{{- $checksum := index . 1 -}}
{{- with index . 0 -}}
{{- $namespace := .Release.Namespace -}}
{{- $name := include "millrace.name" . -}}
{{- $set := and (include "millrace.isCluster" .) (not .Values.cluster.allowQuorumLoss) (lookup "apps/v1" "StatefulSet" $namespace $name) -}}
{{- if and $set (ne (dig "metadata" "annotations" "millrace/pod-checksum" "" $set) $checksum) -}}
{{- $count := int $set.spec.replicas -}}
{{- $down := list -}}
{{- range until $count -}}
{{- $podName := printf "%s-%d" $name . -}}
{{- $pod := lookup "v1" "Pod" $namespace $podName -}}
{{- $ready := false -}}
{{- range dig "status" "conditions" list $pod }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $ready = true }}{{ end }}{{ end -}}
{{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $pod) }}{{ $down = append $down $podName }}{{ end -}}
{{- end -}}
{{- $last := printf "%s-%d" $name (sub $count 1) -}}
{{- if and $down (eq (len $down) (int (div $count 2))) (not (has $last $down)) -}}
{{- fail (printf "this upgrade restarts %s, which would interrupt the quorum while these pods are not ready: %s. Wait for them, or set cluster.allowQuorumLoss=true for this upgrade" $last (join ", " $down)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
