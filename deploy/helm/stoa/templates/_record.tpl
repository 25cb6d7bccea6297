{{/*
The nodes keep the external record at the backup destination, unless config.external_record is given. They must start
while that storage is unavailable, so they get no volume that can fail to mount, and no required Secret or ConfigMap.
*/}}

{{/* "true" if the chart sets the record up. Images before cluster version 23 reject the setting. */}}
{{- define "stoa.hasRecord" -}}
{{- if and .Values.backup.destination (ge (int .Values.clusterVersion) 23) (not (hasKey .Values.config "external_record")) }}true{{ end -}}
{{- end }}

{{/* The addition to the nodes' configuration, as YAML. */}}
{{- define "stoa.recordConfig" -}}
{{- if include "stoa.hasRecord" . -}}
external_record:
  destination: {{ quote .Values.backup.destination }}
  {{- if .Values.backup.keySecret }}
  key_file: /etc/stoa/backup/key
  {{- end }}
{{- end -}}
{{- end }}

{{/* .Values.node as JSON, with the backup job's access to the storage. The node's own values take precedence. */}}
{{- define "stoa.nodeValues" -}}
{{- $node := deepCopy .Values.node -}}
{{- $backup := deepCopy .Values.backup -}}
{{- if include "stoa.hasRecord" . -}}
  {{- if $backup.keySecret -}}
    {{- $volume := dict "name" "backup-key" "secret" (dict "secretName" $backup.keySecret "defaultMode" 0440) -}}
    {{- include "stoa.inheritMount" (list $node $volume (dict "name" "backup-key" "mountPath" "/etc/stoa/backup" "readOnly" true)) -}}
  {{- end -}}
  {{- if hasPrefix "s3://" $backup.destination }}{{ include "stoa.inheritCredentials" (list $node $backup) }}{{ end -}}
{{- end -}}
{{- toJson $node -}}
{{- end }}

{{/* Takes (list NODE BACKUP), and changes NODE. */}}
{{- define "stoa.inheritCredentials" -}}
{{- $node := first . }}{{ $backup := last . -}}
{{- $_ := set $node "serviceAccountAnnotations" (merge dict ($node.serviceAccountAnnotations | default dict) ($backup.serviceAccountAnnotations | default dict)) -}}
{{- $own := list -}}
{{- range $node.extraEnv }}{{ $own = append $own .name }}{{ end -}}
{{- range $backup.extraEnv -}}
  {{- if and (regexMatch "^(AWS|STOA_S3)_" .name) (not (has .name $own)) -}}
    {{- range pick (.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" }}{{ $_ = set . "optional" true }}{{ end -}}
    {{- $_ = set $node "extraEnv" (append ($node.extraEnv | default list) .) -}}
  {{- end -}}
{{- end -}}
{{- range $backup.extraEnvFrom -}}
  {{- range pick . "secretRef" "configMapRef" }}{{ $_ = set . "optional" true }}{{ end -}}
{{- end -}}
{{- $_ = set $node "extraEnvFrom" (concat ($backup.extraEnvFrom | default list) ($node.extraEnvFrom | default list)) -}}
{{- /* These can hold a CA bundle. */ -}}
{{- range $volume := $backup.extraVolumes -}}
  {{- range $mount := $backup.extraVolumeMounts -}}
    {{- if and (eq $mount.name $volume.name) (or $volume.secret $volume.configMap) -}}
      {{- $name := print "backup-" $volume.name | trunc 63 | trimSuffix "-" -}}
      {{- include "stoa.inheritMount" (list $node (set (deepCopy $volume) "name" $name) (set (deepCopy $mount) "name" $name)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Takes (list NODE VOLUME MOUNT), and adds the optional Secret or ConfigMap to NODE, unless its path is in use. */}}
{{- define "stoa.inheritMount" -}}
{{- $node := first . }}{{ $volume := index . 1 }}{{ $mount := last . -}}
{{- $paths := list }}{{ $names := list -}}
{{- range $node.extraVolumeMounts }}{{ $paths = append $paths .mountPath }}{{ end -}}
{{- range $node.extraVolumes }}{{ $names = append $names .name }}{{ end -}}
{{- if not (has $mount.mountPath $paths) -}}
  {{- $_ := set ($volume.secret | default $volume.configMap) "optional" true -}}
  {{- $_ = set $node "extraVolumeMounts" (append ($node.extraVolumeMounts | default list) $mount) -}}
  {{- if not (has $volume.name $names) }}{{ $_ = set $node "extraVolumes" (append ($node.extraVolumes | default list) $volume) }}{{ end -}}
{{- end -}}
{{- end }}
