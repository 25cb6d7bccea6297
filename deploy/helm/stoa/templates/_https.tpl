{{/*
An Ingress with `tls` is still served over plain HTTP by many controllers, and reaches its backend that way. The values
need not name the controller, so the chart sets the annotations of all common ones. Each ignores those of the others.
*/}}

{{/* From callers to the ingress controller. NGINX cannot close the port for one host, so it redirects. */}}
{{- define "stoa.httpsOnly" -}}
alb.ingress.kubernetes.io/listen-ports: '[{"HTTPS":443}]'
konghq.com/protocols: https
# GKE and Contour.
kubernetes.io/ingress.allow-http: "false"
nginx.ingress.kubernetes.io/force-ssl-redirect: "true"
traefik.ingress.kubernetes.io/router.tls: "true"
{{- end }}

{{- define "stoa.ingressAnnotations" -}}
{{- $annotations := dict
  "alb.ingress.kubernetes.io/backend-protocol" "HTTPS"
  "appgw.ingress.kubernetes.io/backend-protocol" "https"
  "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" -}}
{{- if not .Values.ingress.allowHttp }}{{ $annotations = merge $annotations (include "stoa.httpsOnly" . | fromYaml) }}{{ end -}}
{{- mergeOverwrite $annotations .Values.ingress.annotations | toYaml -}}
{{- end }}

{{/* These controllers read the backend's protocol from its Service. Traefik goes by the name of the port. */}}
{{- define "stoa.serviceAnnotations" -}}
{{- $annotations := dict -}}
{{- if .Values.ingress.enabled -}}
  {{- $annotations = dict
    "cloud.google.com/app-protocols" `{"https":"HTTPS"}`
    "konghq.com/protocol" "https"
    "projectcontour.io/upstream-protocol.tls" "https" -}}
{{- end -}}
{{- with mergeOverwrite $annotations (.Values.service.annotations | default dict) }}{{ toYaml . }}{{ end -}}
{{- end }}

{{/* Takes .Values.ingress. */}}
{{- define "stoa.validateHttps" -}}
{{- $decline := "If a proxy in front of the ingress controller terminates TLS, set ingress.allowHttp=true instead" -}}
{{- range $name, $safe := include "stoa.httpsOnly" . | fromYaml -}}
  {{- $given := dig $name $safe $.annotations | lower -}}
  {{- /* A list may have other secure ports or protocols. */ -}}
  {{- if or (not $given) (has $safe (list "true" "false") | ternary (ne $given $safe) (regexMatch `\bhttp\b` $given)) -}}
    {{- fail (printf "ingress.annotations: %s lets API keys travel over plain HTTP. Remove it, and the chart sets it to %s. %s" $name $safe $decline) -}}
  {{- end -}}
{{- end -}}
{{- $class := .className | default (get .annotations "kubernetes.io/ingress.class") -}}
{{- $certificate := .tlsSecret | default (get .annotations "appgw.ingress.kubernetes.io/appgw-ssl-certificate") -}}
{{- if and (regexMatch "^azure[-/]application-gateway$" $class) (not $certificate) -}}
  {{- fail (printf "ingress.tlsSecret: without a certificate, Application Gateway takes API keys over plain HTTP. Set it to a Secret with the certificate for %s. %s" .host $decline) -}}
{{- end -}}
{{- end }}
