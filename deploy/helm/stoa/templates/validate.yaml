{{- /* Checks that values.schema.json cannot express. This file renders nothing. */ -}}
{{- include "stoa.validateNames" . -}}
{{- include "stoa.validatePools" . -}}
{{- include "stoa.validateConfig" . -}}
{{- include "stoa.validateTls" .Values.tls -}}
{{- include "stoa.validateComponents" . -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.allowHttp) }}{{ include "stoa.validateHttps" .Values.ingress }}{{ end -}}
{{- if .Values.backup.destination }}{{ include "stoa.validateBackups" . }}{{ end -}}
{{- if (.Values.join).enabled }}{{ include "stoa.validateJoin" . }}{{ end -}}
{{- include "stoa.validateUpgrade" . -}}

{{- define "stoa.validateNames" -}}
{{- $name := include "stoa.fullname" . -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,41}[a-z0-9])?$" $name) -}}
  {{- fail (printf "fullnameOverride: the prefix %s must start with a letter and have up to 43 letters, digits and hyphens" $name) -}}
{{- end -}}
{{- $zones := list -}}
{{- range include "stoa.zones" . | fromJsonArray -}}
  {{- if has .name $zones }}{{ fail (printf "zones: the name %s is used twice" .name) }}{{ end -}}
  {{- $zones = append $zones .name -}}
{{- end -}}
{{- $sets := dict -}}
{{- range include "stoa.statefulSets" . | fromJsonArray -}}
  {{- /* Kubernetes appends 11 characters to form a label value, and creates no pods if that exceeds 63. */ -}}
  {{- if gt (len .name) 52 -}}
    {{- fail (printf "fullnameOverride, pools, zones: the StatefulSet name %s is longer than 52 characters" .name) -}}
  {{- end -}}
  {{- if hasKey $sets .name -}}
    {{- fail (printf "pools: %s and %s would both have a StatefulSet named %s" (get $sets .name) .pool.name .name) -}}
  {{- end -}}
  {{- $_ := set $sets .name .pool.name -}}
{{- end -}}
{{- $secrets := list -}}
{{- range include "stoa.secrets" . | fromJsonArray -}}
  {{- if has . $secrets }}{{ fail (printf "tls.clients: two Secrets would be named %s" .) }}{{ end -}}
  {{- if eq . $.Values.tls.caSecret }}{{ fail (printf "tls.caSecret: the controller would overwrite %s" .) }}{{ end -}}
  {{- $secrets = append $secrets . -}}
{{- end -}}
{{- end -}}

{{- define "stoa.validatePools" -}}
{{- if hasKey .Values.pools "shared" }}{{ fail "pools.shared: configure the shared pool with the top-level keys" }}{{ end -}}
{{- $ids := dict -}}
{{- range $pool := include "stoa.pools" . | fromJson -}}
  {{- with get $ids (toString .id) }}{{ fail (printf "%sid: %v is also the id of pools.%s" $pool.path $pool.id .) }}{{ end -}}
  {{- $_ := set $ids (toString .id) .name -}}
  {{- if gt .minNodes .maxNodes }}{{ fail (printf "%sminNodes: %v is above maxNodes, %v" .path .minNodes .maxNodes) }}{{ end -}}
  {{- range $key, $size := pick .storage "initialSize" "minSize" -}}
    {{- if gt (include "stoa.quantity" $size | float64) (include "stoa.quantity" $pool.storage.maxSize | float64) -}}
      {{- fail (printf "%sstorage.%s: %s is above maxSize, %s" $pool.path $key $size $pool.storage.maxSize) -}}
    {{- end -}}
  {{- end -}}
  {{- include "stoa.validateResources" (list .path .resources) -}}
  {{- $cores := include "stoa.quantity" (dig "limits" "cpu" 1 .resources | default 1) | float64 -}}
  {{- if ne $cores (floor $cores) -}}
    {{- fail (printf "%sresources.limits.cpu: %v is not a whole number of cores" .path .resources.limits.cpu) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /* Takes (list VALUES-PREFIX RESOURCES). */ -}}
{{- define "stoa.validateResources" -}}
{{- range $key, $limit := pick ((last .).limits | default dict) "cpu" "memory" -}}
  {{- $request := dig "requests" $key 0 (last $) -}}
  {{- if gt (include "stoa.quantity" $request | float64) (include "stoa.quantity" $limit | float64) -}}
    {{- fail (printf "%sresources.requests.%s: %v is above the limit, %v" (first $) $key $request $limit) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "stoa.validateConfig" -}}
{{- if and (.Values.config.capacity).keys_per_s (.Values.config.capacity).keys_per_core_per_s -}}
  {{- fail "config.capacity: set either keys_per_s or keys_per_core_per_s, not both" -}}
{{- end -}}
{{- $instead := dict "capacity.min_nodes" "minNodes" "capacity.max_nodes" "maxNodes" "zone" "zones" "pool" "pools" -}}
{{- range $key := list "cluster" "node" "zone" "pool" "listen" "advertise" "data_dir" "root" "tls" "bootstrap.nodes"
  "capacity.min_nodes" "capacity.max_nodes" "http.listen" "http.tls" "http.guests" -}}
  {{- $section := $.Values.config -}}
  {{- range splitList "." $key | initial }}{{ $section = get $section . | default dict }}{{ end -}}
  {{- if hasKey $section (splitList "." $key | last) -}}
    {{- $advice := hasKey $instead $key | ternary (print "use " (get $instead $key)) "remove it" -}}
    {{- fail (printf "config.%s: the chart manages this key; %s" $key $advice) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /* A renewal must reach every pod before the previous certificate expires, also while the CA is being rotated. */ -}}
{{- define "stoa.validateTls" -}}
{{- if lt (include "stoa.seconds" .validity | int64) (include "stoa.seconds" .trustDelay | mul 5) -}}
  {{- fail (printf "tls.validity: %s must be at least five times tls.trustDelay, %s, or certificates could expire in use" .validity .trustDelay) -}}
{{- end -}}
{{- end -}}

{{- define "stoa.validateComponents" -}}
{{- range $component, $values := pick .Values "controller" "backup" "archiver" "ingest" "toolbox" -}}
  {{- include "stoa.validateResources" (list (print $component ".") (.resources | default dict)) -}}
{{- end -}}
{{- range $component, $values := pick .Values "backup" "archiver" -}}
  {{- $durable := or (hasPrefix "s3://" .destination) (include "stoa.isMounted" (list .destination .extraVolumeMounts)) -}}
  {{- if and .enabled (not $durable) -}}
    {{- fail (printf "%s.destination: must be s3://BUCKET/PATH or a directory under one of %[1]s.extraVolumeMounts" $component) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.host) }}{{ fail "ingress.host: required with ingress.enabled" }}{{ end -}}
{{- $scraped := .Values.serviceMonitor.enabled -}}
{{- if and .Values.alerts.enabled (not $scraped) }}{{ fail "alerts.enabled: needs serviceMonitor.enabled" }}{{ end -}}
{{- with .Values.ingest -}}
  {{- if and .enabled (not .brokers) (not .configSecret) }}{{ fail "ingest.brokers: required without ingest.configSecret" }}{{ end -}}
  {{- if and .enabled .autoscaling.enabled -}}
    {{- if not $scraped }}{{ fail "ingest.autoscaling.enabled: needs serviceMonitor.enabled" }}{{ end -}}
    {{- if not .autoscaling.prometheusUrl }}{{ fail "ingest.autoscaling.prometheusUrl: required for autoscaling" }}{{ end -}}
    {{- range $key, $_ := pick (.autoscaling.metadata | default dict) "serverAddress" "query" "threshold" -}}
      {{- fail (printf "ingest.autoscaling.metadata.%s: the chart manages this key" $key) -}}
    {{- end -}}
    {{- /* Workers report the lag, so there is no scaling up from zero. */ -}}
    {{- if or (lt (int .replicas) 1) (gt (int .replicas) (int .autoscaling.maxReplicas)) -}}
      {{- fail "ingest.replicas: must be from 1 to ingest.autoscaling.maxReplicas" -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "stoa.validateJoin" -}}
{{- $join := .Values.join -}}
{{- range list "name" "homeSeeds" "homeSecret" -}}
  {{- if not (get $join .) }}{{ fail (printf "join.%s: required with join.enabled" .) }}{{ end -}}
{{- end -}}
{{- if lt (int .Values.clusterVersion) 13 }}{{ fail "join.enabled: needs clusterVersion 13 or higher" }}{{ end -}}
{{- if eq $join.name ($join.homeName | default "home") -}}
  {{- fail (printf "join.name: %s is the name of the home cluster, which does not join" $join.name) -}}
{{- end -}}
{{- if has $join.homeSecret (include "stoa.secrets" . | fromJsonArray) -}}
  {{- fail (printf "join.homeSecret: %s belongs to this release; copy the home cluster's Secret under another name" $join.homeSecret) -}}
{{- end -}}
{{- include "stoa.validateResources" (list "join." ($join.resources | default dict)) -}}
{{- end -}}

{{- /* Compares the values with the installed StatefulSets. `lookup` finds nothing under `helm template`. */ -}}
{{- define "stoa.validateUpgrade" -}}
{{- $sets := dict -}}
{{- range include "stoa.statefulSets" . | fromJsonArray }}{{ $_ := set $sets .name . }}{{ end -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
  {{- $firstNode := dig "annotations" "stoa.internal/first-node" "" .metadata -}}
  {{- if and $firstNode (eq (dig "selector" "matchLabels" "app.kubernetes.io/instance" "" .spec) $.Release.Name) -}}
    {{- $set := get $sets .metadata.name -}}
    {{- if not $set -}}
      {{- fail (printf "fullnameOverride, pools, zones: this change would stop all nodes of the StatefulSet %s. Names cannot change after installation; to pin a zone, keep its name and give it a nodeSelector. If you intend to remove a pool, delete its StatefulSets first" .metadata.name) -}}
    {{- end -}}
    {{- if ne $firstNode $set.firstNode -}}
      {{- fail (printf "pools, zones: pool ids and the order of zones cannot change, because that would renumber the nodes of %s" $set.name) -}}
    {{- end -}}
    {{- $claim := (first .spec.volumeClaimTemplates).spec -}}
    {{- $size := $claim.resources.requests.storage -}}
    {{- if ne (include "stoa.quantity" $size) (include "stoa.quantity" $set.pool.storage.initialSize) -}}
      {{- fail (printf "%sstorage.initialSize: cannot change from %s; raise minSize instead" $set.pool.path $size) -}}
    {{- end -}}
    {{- if ne (get $claim "storageClassName") $set.pool.storage.className -}}
      {{- fail (printf "%sstorage.className: cannot change from %q" $set.pool.path (get $claim "storageClassName")) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "stoa.seconds" -}}
{{- mul (regexFind "[0-9]+" . | atoi) (get (dict "s" 1 "m" 60 "h" 3600 "d" 86400) (trunc -1 .)) -}}
{{- end -}}

{{- /* A Kubernetes quantity as a plain number. */ -}}
{{- define "stoa.quantity" -}}
{{- $factors := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 -}}
{{- $suffix := regexFind "[a-zA-Z]+$" (toString .) -}}
{{- mulf (toString . | trimSuffix $suffix) (get $factors $suffix) -}}
{{- end -}}
