{{/* Names, labels and the lists derived from the values. Templates that return data encode it as JSON. */}}

{{- define "stoa.fullname" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (print .Release.Name "-stoa") (contains "stoa" .Release.Name)) -}}
{{- end }}

{{- define "stoa.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "stoa.releaseLabels" -}}
app.kubernetes.io/name: stoa
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). There is no version label, because changing it would restart the nodes. */}}
{{- define "stoa.labels" -}}
{{ include "stoa.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list ROOT COMPONENT), for the object FULLNAME-COMPONENT, or (list ROOT COMPONENT NAME). Ends with the labels. */}}
{{- define "stoa.metadata" -}}
{{- $root := first . -}}
name: {{ ternary (last .) (print (include "stoa.fullname" $root) "-" (last .)) (eq (len .) 3) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "stoa.labels" (slice . 0 2) | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  stoa.internal/release: {{ $root.Release.Name | quote }}
{{- end }}

{{- define "stoa.nodeDomain" -}}
{{ include "stoa.fullname" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The zones under the names that Stoa stores. A name such as eu-north-1a or eun1-az1 is also the default node selector. */}}
{{- define "stoa.zones" -}}
{{- $zones := list -}}
{{- range .Values.zones -}}
  {{- $isAwsId := regexMatch "^[a-z]{2}g?[censw]{1,2}[0-9]-az[0-9]$" .name -}}
  {{- $label := ternary "topology.k8s.aws/zone-id" "topology.kubernetes.io/zone" $isAwsId -}}
  {{- $selector := .nodeSelector | default (contains "-" .name | ternary (dict $label .name) dict) -}}
  {{- $zones = append $zones (dict "name" (replace "-" "_" .name) "nodeSelector" $selector) -}}
{{- end -}}
{{- toJson $zones -}}
{{- end }}

{{/* AVAILABILITY-ZONE=ZONE for each zone that is pinned under another name, unless node.extraEnv has its own list. */}}
{{- define "stoa.zoneAliases" -}}
{{- $aliases := dict -}}
{{- range $zone := include "stoa.zones" . | fromJsonArray -}}
  {{- range pick .nodeSelector "topology.kubernetes.io/zone" "topology.k8s.aws/zone-id" -}}
    {{- if and . (ne (replace "-" "_" .) $zone.name) }}{{ $_ := set $aliases . (print . "=" $zone.name) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- range .Values.node.extraEnv }}{{ if eq .name "STOA_ZONE_ALIASES" }}{{ $aliases = dict }}{{ end }}{{ end -}}
{{- values $aliases | sortAlpha | join "," -}}
{{- end }}

{{/* Takes (list ROOT ZONE). */}}
{{- define "stoa.zoneService" -}}
{{ include "stoa.fullname" (first .) }}-zone-{{ (last .).name | replace "_" "-" }}
{{- end }}

{{/* The addresses of the three initial members, separated by commas. Scale-in never removes these pods. */}}
{{- define "stoa.seeds" -}}
{{- range $index, $zone := .Values.zones -}}
{{ if $index }},{{ end }}{{ include "stoa.fullname" $ }}-shared-{{ $zone.name | replace "_" "-" }}-0.{{ include "stoa.nodeDomain" $ }}:7001
{{- end -}}
{{- end }}

{{/* All pools by name, with the defaults applied. `path` is the prefix of a pool's keys, for error messages. */}}
{{- define "stoa.pools" -}}
{{- $defaults := pick .Values "minNodes" "maxNodes" "resources" "storage" "nodeSelector" "tolerations" -}}
{{- $pools := dict -}}
{{- range $name, $overrides := set (deepCopy .Values.pools) "shared" (dict "id" 0) -}}
  {{- $pool := mergeOverwrite (deepCopy $defaults) $overrides -}}
  {{- $_ := set $pool.storage "minSize" ($pool.storage.minSize | default $pool.storage.initialSize) -}}
  {{- $_ = set $pool "path" (ternary "" (printf "pools.%s." $name) (eq $name "shared")) -}}
  {{- $_ = set $pools $name (set $pool "name" $name) -}}
{{- end -}}
{{- toJson $pools -}}
{{- end }}

{{/* One item per pool and zone. */}}
{{- define "stoa.statefulSets" -}}
{{- $sets := list -}}
{{- range $pool := include "stoa.pools" . | fromJson -}}
  {{- range $index, $zone := include "stoa.zones" $ | fromJsonArray -}}
    {{- $name := printf "%s-%s-%s" (include "stoa.fullname" $) $pool.name $zone.name | replace "_" "-" -}}
    {{- $firstNode := add (mul 1000 $pool.id) $index 1 | toString -}}
    {{- $sets = append $sets (dict "name" $name "pool" $pool "zone" $zone "firstNode" $firstNode) -}}
  {{- end -}}
{{- end -}}
{{- toJson $sets -}}
{{- end }}

{{/* The name of each principal's Secret. */}}
{{- define "stoa.clients" -}}
{{- $principals := append .Values.tls.clients "admin" -}}
{{- range list .Values.archiver .Values.ingest -}}
  {{- if .enabled }}{{ $principals = append $principals .principal }}{{ end -}}
{{- end -}}
{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.apiKeySecret) -}}
  {{- $principals = append $principals "prometheus" -}}
{{- end -}}
{{- $secrets := dict -}}
{{- range $principals -}}
  {{- $_ := set $secrets . (printf "%s-client-%s" (include "stoa.fullname" $) . | replace "_" "-") -}}
{{- end -}}
{{- toJson $secrets -}}
{{- end }}

{{/* The Secrets that the controller writes. */}}
{{- define "stoa.secrets" -}}
{{- $names := include "stoa.clients" . | fromJson | values -}}
{{- range include "stoa.statefulSets" . | fromJsonArray }}{{ $names = append $names (print .name "-tls") }}{{ end -}}
{{- if not .Values.tls.caSecret }}{{ $names = append $names (print (include "stoa.fullname" .) "-ca") }}{{ end -}}
{{- sortAlpha $names | toJson -}}
{{- end }}

{{/* Takes (list ROOT SERVICE-SUFFIX PROMQL), and restricts every metric in the query to that Service's targets. */}}
{{- define "stoa.scopedQuery" -}}
{{- $root := first . -}}
{{- $scope := printf `{namespace="%s",service="%s-%s"}` $root.Release.Namespace (include "stoa.fullname" $root) (index . 1) -}}
{{- regexReplaceAll `\b(stoa_\w+|up)\b` (last .) (print "${1}" $scope) | replace "}{" "," -}}
{{- end }}
