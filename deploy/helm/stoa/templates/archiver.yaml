{{- $archiver := .Values.archiver -}}
{{- if $archiver.enabled -}}
{{- $pod := include "stoa.clientPod" (dict "root" . "component" "archiver" "principal" $archiver.principal
  "args" (list "archive" (print "--to=" $archiver.destination)) "restartPolicy" "Always" "secret" "") -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "stoa.metadata" (list . "archiver") | nindent 2 }}
spec:
  replicas: {{ int $archiver.replicas }}
  # The old archiver runs until the new one has stayed up, because a long outage leaves a gap in the history.
  minReadySeconds: 15
  selector:
    matchLabels:
      {{- include "stoa.labels" (list . "archiver") | nindent 6 }}
  template:
    {{- include "stoa.pod" (list . "archiver" $pod) | nindent 4 }}
{{- end }}
