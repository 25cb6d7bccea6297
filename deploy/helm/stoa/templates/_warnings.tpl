{{/* For the installation notes: values that are valid, but probably a mistake. */}}
{{- define "stoa.warnings" -}}
{{- range include "stoa.zones" . | fromJsonArray }}
{{- if not .nodeSelector }}

WARNING: Without zones[].nodeSelector, two zones may share an availability zone or a machine, and losing it would
stop writes. For production, set the selectors at installation: volumes stay where they were created. The phase is
Degraded while zones share one, unless you lower zoneSeparation.
{{- break }}
{{- end }}
{{- end }}
{{- if and (get (.Values.node.podAnnotations | default dict) "karpenter.sh/do-not-disrupt") (not .Values.rbac.clusterRole) }}

WARNING: Without rbac.clusterRole, the controller cannot see that a machine has expired, and Karpenter may stop all
zones at once. Enable it, or set karpenter.sh/do-not-disrupt to null in node.podAnnotations.
{{- end }}
{{- include "stoa.zoneWarnings" . }}
{{- include "stoa.configWarnings" . }}
{{- end }}

{{- define "stoa.zoneWarnings" -}}
{{- $owners := dict }}
{{- range $zone := include "stoa.zones" . | fromJsonArray }}
{{- $pins := pick .nodeSelector "topology.kubernetes.io/zone" "topology.k8s.aws/zone-id" }}
{{- if has $.Values.zoneSeparation (list "machine" "none") }}{{ break }}{{ end }}
{{- if and .nodeSelector (not $pins) }}

WARNING: The nodeSelector of zone {{ .name }} names no availability zone. Add topology.kubernetes.io/zone to it.
{{- end }}
{{- range $pin := $pins }}
{{- with get $owners $pin }}

WARNING: Zones {{ . }} and {{ $zone.name }} are both pinned to {{ $pin }}, and losing it would stop writes.
{{- end }}
{{- $_ := set $owners $pin $zone.name }}
{{- end }}
{{- end }}
{{- end }}

{{- define "stoa.configWarnings" -}}
{{- $config := .Values.config }}
{{- $pools := include "stoa.pools" . | fromJson }}
{{- range $peak := ($config.capacity).schedule }}
{{- if and .pool (not (hasKey $pools .pool)) }}

WARNING: config.capacity.schedule names the pool {{ .pool }}, which does not exist.
{{- end }}
{{- range $pools }}
{{- if and (eq .name ($peak.pool | default .name)) (gt (int $peak.min_nodes) (int .maxNodes)) }}

WARNING: config.capacity.schedule asks for {{ int $peak.min_nodes }} nodes, but {{ .path }}maxNodes allows only {{ int .maxNodes }}.
{{- end }}
{{- end }}
{{- end }}
{{- range $pool := $pools }}
{{- with (.resources.limits).memory }}
{{- if gt (mulf (($config.memory).max_mib | default 0) 0x1p20) (include "stoa.quantity" . | float64) }}

WARNING: config.memory.max_mib is above {{ $pool.path }}resources.limits.memory, so a full node is killed before it rejects writes.
{{- end }}
{{- end }}
{{- end }}
{{- $readers := ($config.http).metrics_readers }}
{{- if and .Values.serviceMonitor.enabled (not .Values.serviceMonitor.apiKeySecret) (kindIs "slice" $readers) (not (has "prometheus" $readers)) }}

WARNING: config.http.metrics_readers lacks prometheus, so the alerts of closed projects cannot fire.
{{- end }}
{{- end }}
