{{/*
Backups are encrypted and have an external record, unless the values decline that. The chart does not generate the key:
its only copy would be lost with the Kubernetes cluster, and a renderer without `lookup` would replace it each time.
*/}}
{{- define "stoa.validateBackups" -}}
{{- $backup := .Values.backup -}}
{{- $isEncrypted := not (empty $backup.keySecret) -}}
{{- range $backup.extraArgs }}{{ if hasPrefix "--key-file" . }}{{ $isEncrypted = true }}{{ end }}{{ end -}}
{{- range $backup.extraEnv }}{{ if eq .name "STOA_BACKUP_KEY_FILE" }}{{ $isEncrypted = true }}{{ end }}{{ end -}}
{{- if not (or $isEncrypted $backup.allowUnencrypted) -}}
  {{- fail (printf `backup.keySecret: without a key, anyone who can read %s can read every row. Create one, and keep a copy of backup.key outside the cluster:

  (umask 077; set -C; openssl rand -hex 32 >backup.key)
  kubectl -n %s create secret generic backup-key --from-file=key=backup.key

Then set backup.keySecret=backup-key. If the destination is already in use without a key, also set a new backup.destination.
To back up without encryption, set backup.allowUnencrypted=true instead` $backup.destination .Release.Namespace) -}}
{{- end -}}
{{- include "stoa.validateRecord" (list . $isEncrypted) -}}
{{- include "stoa.validateKeyChange" . -}}
{{- end }}

{{/* Takes (list ROOT IS-ENCRYPTED). An empty config.external_record declines the record. */}}
{{- define "stoa.validateRecord" -}}
{{- $values := (first .).Values -}}
{{- with (include "stoa.recordConfig" (first .) | fromYaml).external_record | default $values.config.external_record -}}
  {{- $location := .destination | default $values.backup.destination | trimPrefix "file://" -}}
  {{- $harm := "so a restore or volume rollback would bring back erased rows and revoked API keys" -}}
  {{- $decline := "To do without the record, set `config: {external_record: {}}` in your values" -}}
  {{- if and (hasPrefix "/" $location) (not (include "stoa.isMounted" (list $location $values.node.extraVolumeMounts))) -}}
    {{- fail (printf "node.extraVolumeMounts: the nodes cannot keep the external record in %s, %s. If that volume is ReadWriteMany, add it to node.extraVolumes and node.extraVolumeMounts. Otherwise set backup.destination=s3://BUCKET/PATH. %s" $location $harm $decline) -}}
  {{- end -}}
  {{- if and (last $) (not .key_file) (eq (clean $location) (clean $values.backup.destination)) -}}
    {{- fail (printf "config.external_record.key_file: the nodes lack the key of the backups, %s. Put that key into backup.keySecret and remove config.external_record, or mount it with node.extraVolumes and set key_file to its path. %s" $harm $decline) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* A destination has one key for ever. `lookup` finds nothing under `helm template`. */}}
{{- define "stoa.validateKeyChange" -}}
{{- $backup := .Values.backup -}}
{{- $name := print (include "stoa.fullname" .) "-backup" -}}
{{- with (lookup "batch/v1" "CronJob" .Release.Namespace $name).spec -}}
  {{- $pod := .jobTemplate.spec.template.spec -}}
  {{- $destination := index (first $pod.containers).args 1 | replace "$$" "$" -}}
  {{- $installed := "" -}}
  {{- range $pod.volumes }}{{ if and (eq .name "secret") .secret }}{{ $installed = .secret.secretName }}{{ end }}{{ end -}}
  {{- if and (eq (clean $destination) (clean $backup.destination)) (ne $installed $backup.keySecret) -}}
    {{- /* The key may move to another Secret, and one that does not exist may be replaced. */ -}}
    {{- $isSame := and $installed $backup.keySecret -}}
    {{- if $isSame -}}
      {{- with ((lookup "v1" "Secret" $.Release.Namespace $installed).data).key -}}
        {{- $isSame = eq . (((lookup "v1" "Secret" $.Release.Namespace $backup.keySecret).data).key | default "") -}}
      {{- end -}}
    {{- end -}}
    {{- if not $isSame -}}
      {{- fail (printf "backup.keySecret: the backups and the external record in %s cannot be read with another key. Keep backup.keySecret=%q, or also set a new backup.destination. If the old one is empty or already has this key, first run `kubectl -n %s delete cronjob %s`" $destination $installed $.Release.Namespace $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
