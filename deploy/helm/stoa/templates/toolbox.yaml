{{- if (.Values.toolbox).enabled -}}
{{- $key := .Values.backup.keySecret -}}
{{- /* As PID 1, `sleep` alone would ignore SIGTERM. */ -}}
{{- $pod := include "stoa.clientPod" (dict "root" . "component" "toolbox" "principal" "admin" "restartPolicy" "Always"
  "command" (list "sh" "-c") "args" (list "trap 'exit 0' TERM; sleep infinity & wait")
  "secret" $key "secretPath" "/etc/stoa/backup" "secretOptional" true) | fromYaml -}}
{{- $container := set (first $pod.spec.containers) "workingDir" "/tmp" -}}
{{- if $key -}}
  {{- $_ := set $container "env" (append $container.env (dict "name" "STOA_BACKUP_KEY_FILE" "value" "/etc/stoa/backup/key")) -}}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "stoa.metadata" (list . "toolbox") | nindent 2 }}
spec:
  # A ReadWriteOnce volume would block a rolling update.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "stoa.labels" (list . "toolbox") | nindent 6 }}
  template:
    {{- include "stoa.pod" (list . "toolbox" (toYaml $pod)) | nindent 4 }}
{{- end }}
