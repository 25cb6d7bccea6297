{{- $name := include "stoa.fullname" . -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "stoa.metadata" (list . "controller") | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    verbs: [patch]
    resourceNames:
      {{- range include "stoa.statefulSets" . | fromJsonArray }}
      - {{ .name }}
      {{- end }}
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, patch, delete]}
  - {apiGroups: [""], resources: [events], verbs: [create, list]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-controller]}
  {{- with .Values.tls.caSecret }}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ quote . }}]}
  {{- end }}
  # The controller creates objects with server-side apply, so `create` can be limited by name.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, create, patch, update]
    resourceNames: [{{ $name }}-state, {{ $name }}-status, {{ $name }}-trust]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, update]
    resourceNames: {{ include "stoa.secrets" . }}
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, patch, update]
    resourceNames: [{{ $name }}-controller]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "stoa.metadata" (list . "controller") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-controller}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ quote .Release.Namespace }}}
{{- if .Values.rbac.clusterRole }}
{{- $clusterRole := printf "%s-controller.%s" $name .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterRole }}
  labels:
    {{- include "stoa.labels" (list . "controller") | nindent 4 }}
    app.kubernetes.io/managed-by: {{ .Release.Service }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get]}
  - {apiGroups: [""], resources: [nodes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $clusterRole }}
  labels:
    {{- include "stoa.labels" (list . "controller") | nindent 4 }}
    app.kubernetes.io/managed-by: {{ .Release.Service }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $clusterRole }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-controller, namespace: {{ quote .Release.Namespace }}}
{{- end }}
