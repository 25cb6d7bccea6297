apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "stoa.metadata" (list . "controller") | nindent 2 }}
data:
  settings.json: |
    {{- include "stoa.controllerSettings" . | fromYaml | toPrettyJson | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "stoa.metadata" (list . "controller") | nindent 2 }}
spec:
  replicas: {{ int .Values.controller.replicas }}
  # The old controller keeps running if the new image does not start.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "stoa.labels" (list . "controller") | nindent 6 }}
  template:
    {{- include "stoa.pod" (list . "controller" (include "stoa.controllerPod" .)) | nindent 4 }}

{{- define "stoa.controllerSettings" -}}
{{- $name := include "stoa.fullname" . -}}
{{- $service := print $name "." .Release.Namespace -}}
{{- $hosts := list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) "localhost" -}}
{{- range .Values.zones -}}
  {{- $zone := include "stoa.zoneService" (list $ .) -}}
  {{- $qualified := print $zone "." $.Release.Namespace -}}
  {{- $hosts = concat $hosts (list $zone $qualified (print $qualified ".svc") (print $qualified ".svc." $.Values.clusterDomain)) -}}
{{- end -}}
name: {{ quote $name }}
instance: {{ quote .Release.Name }}
{{- with .Values.clusterId }}
clusterId: {{ lower . | quote }}
{{- end }}
paused: {{ .Values.controller.paused }}
seeds: {{ include "stoa.seeds" . | splitList "," | toJson }}
upgrade: {{ toJson .Values.upgrade }}
tls:
  {{- pick .Values.tls "caSecret" "serveChain" "validity" "trustDelay" | toYaml | nindent 2 }}
  domain: {{ include "stoa.nodeDomain" . }}
  hosts: {{ concat $hosts .Values.tls.extraHosts | uniq | toJson }}
  clients: {{ include "stoa.clients" . }}
pools:
  {{- range include "stoa.pools" . | fromJson }}
  {{ quote .name }}:
    minNodes: {{ .minNodes }}
    maxNodes: {{ .maxNodes }}
    storage: {{ omit .storage "className" "initialSize" | toJson }}
  {{- end }}
zoneSeparation: {{ .Values.zoneSeparation | default "none" }}
inspectVolumes: {{ .Values.rbac.clusterRole }}
{{- end }}

{{- define "stoa.controllerPod" -}}
spec:
  automountServiceAccountToken: true
  containers:
    - name: controller
      command: [stoa-controller]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: STOA_CONTROLLER_SETTINGS, value: {{ include "stoa.fullname" . }}-controller}
      ports:
        - {name: metrics, containerPort: 8081, protocol: TCP}
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 20
        timeoutSeconds: 10
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 5
{{- end }}
