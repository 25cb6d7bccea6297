apiVersion: v1
kind: Service
metadata:
  {{- include "stoa.metadata" (list . "node" (print (include "stoa.fullname" .) "-nodes")) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "stoa.labels" (list . "node") | nindent 4 }}
  ports:
    - {name: stoa-tcp, port: 7001, protocol: TCP}
    - {name: stoa-udp, port: 7001, protocol: UDP}
    - {name: metrics, port: 8080, protocol: TCP, appProtocol: https}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "stoa.metadata" (list . "node" (include "stoa.fullname" .)) | nindent 2 }}
  {{- with include "stoa.serviceAnnotations" . }}
  annotations:
    {{- . | nindent 4 }}
  {{- end }}
spec:
  {{- $version := .Capabilities.KubeVersion.Version }}
  {{- if and .Values.service.preferSameZone (semverCompare ">=1.31.0-0" $version) }}
  trafficDistribution: {{ semverCompare ">=1.34.0-0" $version | ternary "PreferSameZone" "PreferClose" }}
  {{- end }}
  selector:
    {{- include "stoa.labels" (list . "node") | nindent 4 }}
  ports:
    - {name: https, port: 8080, protocol: TCP, appProtocol: https}
{{- range include "stoa.zones" . | fromJsonArray }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "stoa.metadata" (list $ "node" (include "stoa.zoneService" (list $ .))) | nindent 2 }}
spec:
  selector:
    {{- include "stoa.labels" (list $ "node") | nindent 4 }}
    stoa.internal/zone: {{ quote .name }}
  ports:
    - {name: https, port: 8080, protocol: TCP, appProtocol: https}
{{- end }}
