{{- if .Values.networkPolicy.enabled -}}
# Denies all traffic to the release's pods that the other policies do not allow.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "stoa.metadata" (list . "default-deny") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "stoa.releaseLabels" . | nindent 6 }}
  policyTypes: [Ingress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "stoa.metadata" (list . "node") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "stoa.labels" (list . "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 7001, protocol: UDP}
        - {port: 7001, protocol: TCP}
        - {port: 8080, protocol: TCP}
      from:
        - podSelector:
            matchLabels:
              {{- include "stoa.releaseLabels" . | nindent 14 }}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
{{- /* A rule with an empty `from` would admit everyone. */}}
{{- with .Values.networkPolicy.federation }}
    - ports:
        - {port: 7001, protocol: UDP}
        - {port: 7001, protocol: TCP}
      from: {{ toJson . }}
{{- end }}
{{- with .Values.networkPolicy.httpClients }}
    - ports:
        - {port: 8080, protocol: TCP}
      from: {{ toJson . }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "stoa.metadata" (list $ "controller") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "stoa.labels" (list $ "controller") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: 8081, protocol: TCP}
      from: {{ toJson . }}
{{- end }}
{{- end }}
