{{- /* files/alerts.yml is a copy of deploy/prometheus/alerts.yml, because a chart cannot read files outside itself. */ -}}
{{- if .Values.alerts.enabled -}}
{{- $unknown := .Values.alerts.disabled -}}
{{- $groups := list -}}
{{- range $service, $file := dict "nodes" "files/alerts.yml" "controller" "files/controller-alerts.yml" -}}
  {{- range $group := ($.Files.Get $file | fromYaml).groups -}}
    {{- $rules := list -}}
    {{- range $group.rules -}}
      {{- $unknown = without $unknown .alert -}}
      {{- if $.Values.alerts.runbookUrl -}}
        {{- $url := regexReplaceAllLiteral "^[^#]*" .annotations.runbook $.Values.alerts.runbookUrl -}}
        {{- $_ := set .annotations "runbook_url" $url -}}
      {{- end -}}
      {{- if not (has .alert $.Values.alerts.disabled) -}}
        {{- $rules = append $rules (set . "expr" (include "stoa.scopedQuery" (list $ $service .expr))) -}}
      {{- end -}}
    {{- end -}}
    {{- $groups = append $groups (set $group "rules" $rules) -}}
  {{- end -}}
{{- end -}}
{{- with $unknown }}{{ fail (printf "alerts.disabled: there is no alert named %s" (first .)) }}{{ end -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "stoa.metadata" (list . "alerts") | nindent 2 }}
    {{- with .Values.alerts.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
