{{- range $set := include "stoa.statefulSets" . | fromJsonArray }}
{{- $labels := include "stoa.nodeLabels" (list $ $set) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
    app.kubernetes.io/managed-by: {{ $.Release.Service }}
  annotations:
    stoa.internal/first-node: {{ quote $set.firstNode }}
    argocd.argoproj.io/sync-options: Prune=false
spec:
  # The controller sets `replicas` and replaces pods. Rolling updates would stop all zones at once.
  updateStrategy: {type: OnDelete}
  # After a full stop, no node becomes ready until others run.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  serviceName: {{ include "stoa.fullname" $ }}-nodes
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    {{- include "stoa.pod" (list $ "node" (include "stoa.nodePod" (list $ $set))) | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- $labels | nindent 10 }}
        annotations:
          argocd.argoproj.io/sync-options: Prune=false,Delete=false
          argocd.argoproj.io/compare-options: IgnoreExtraneous
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $set.pool.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $set.pool.storage.initialSize }}}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "stoa.metadata" (list . "node" (include "stoa.fullname" .)) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "stoa.labels" (list . "node") | nindent 6 }}
