{{- /* The key is absent after an upgrade with --reuse-values. */ -}}
{{- $join := .Values.join | default dict -}}
{{- if $join.enabled -}}
{{- $args := list $join.name (print "--home=" (join "," $join.homeSeeds)) "--home-certs=/etc/stoa/home" -}}
{{- with $join.homeName }}{{ $args = append $args (print "--home-name=" .) }}{{ end -}}
{{- with $join.advertise }}{{ $args = append $args (print "--advertise=" (join "," .)) }}{{ end -}}
{{- $pod := include "stoa.clientPod" (dict "root" . "component" "join" "principal" "admin" "args" $args
  "command" (list "python3" "-c" (.Files.Get "files/join.py")) "restartPolicy" "OnFailure"
  "secret" $join.homeSecret "secretPath" "/etc/stoa/home" "secretOptional" true) -}}
{{- $template := include "stoa.pod" (list . "join" $pod) -}}
# Not a hook, so that an upgrade never waits for the home cluster. A Job's pod cannot change, so it determines the name.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "stoa.metadata" (list . "join" (printf "%s-join-%.8s" (include "stoa.fullname" .) (sha256sum $template))) | nindent 2 }}
spec:
  # It may have to wait for days, until an upgrade is finalized.
  backoffLimit: 1000000
  template:
    {{- $template | nindent 4 }}
{{- end }}
