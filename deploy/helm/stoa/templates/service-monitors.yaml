{{- $monitor := .Values.serviceMonitor -}}
{{- $name := include "stoa.fullname" . -}}
{{- if $monitor.enabled -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "stoa.metadata" (list . "controller") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "stoa.labels" (list . "controller") | nindent 4 }}
  ports:
    - {name: metrics, port: 8081, protocol: TCP}
{{- range $component, $job := dict "node" "stoa" "controller" "stoa-controller" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "stoa.metadata" (list $ $component) | nindent 2 }}
    {{- with $monitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      # Argo CD may overwrite app.kubernetes.io/instance on the Services.
      stoa.internal/release: {{ quote $.Release.Name }}
      app.kubernetes.io/component: {{ $component }}
  endpoints:
    - port: metrics
      interval: {{ $monitor.interval }}
      # The alerts aggregate `without (instance)`, so no other label may differ between pods.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: labeldrop, regex: pod}
      {{- if eq $component "node" }}
      scheme: https
      tlsConfig:
        serverName: node.stoa.internal
        ca:
          configMap: {name: {{ $name }}-trust, key: ca.pem}
      {{- if $monitor.apiKeySecret }}
      authorization:
        credentials: {name: {{ quote $monitor.apiKeySecret }}, key: api-key}
      {{- else }}
        cert:
          secret: {name: {{ $name }}-client-prometheus, key: client-prometheus.pem}
        keySecret: {name: {{ $name }}-client-prometheus, key: client-prometheus.key}
      {{- end }}
      {{- end }}
{{- end }}
{{- end }}
