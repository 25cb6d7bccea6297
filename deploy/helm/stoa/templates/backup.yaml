{{- $backup := .Values.backup -}}
{{- if $backup.enabled -}}
{{- $args := list "backup" $backup.destination (print "--keep-days=" (int $backup.keepDays)) -}}
{{- if $backup.keySecret }}{{ $args = append $args "--key-file=/etc/stoa/backup/key" }}{{ end -}}
{{- $pod := include "stoa.clientPod" (dict "root" . "component" "backup" "principal" "admin" "args" $args
  "restartPolicy" "Never" "secret" $backup.keySecret "secretPath" "/etc/stoa/backup") -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "stoa.metadata" (list . "backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- include "stoa.labels" (list . "backup") | nindent 8 }}
    spec:
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }}
      # Status 3 means that the backup is complete but pruning failed. A retry would only add another backup.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {operator: In, values: [3]}
      template:
        {{- include "stoa.pod" (list . "backup" $pod) | nindent 8 }}
{{- end }}
