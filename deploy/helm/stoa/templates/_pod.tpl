{{/*
Takes (list ROOT COMPONENT POD), where POD is the YAML of a pod template with one container. Adds what all pods share:
labels, image, security settings, logging and the extension points under .Values.COMPONENT. Fields of POD take precedence.
*/}}
{{- define "stoa.pod" -}}
{{- $root := first . -}}
{{- $component := index . 1 -}}
{{- $values := get $root.Values $component -}}
{{- if eq $component "node" }}{{ $values = include "stoa.nodeValues" $root | fromJson }}{{ end -}}
{{- $pod := last . | fromYaml -}}
{{- with $pod.Error }}{{ fail . }}{{ end -}}

{{- $container := mergeOverwrite (include "stoa.containerDefaults" (list $root $values) | fromYaml) (first $pod.spec.containers) -}}
{{- $env := append $container.env (dict "name" "STOA_LOG_FORMAT" "value" $root.Values.logging.format) -}}
{{- with $root.Values.logging.filter }}{{ $env = append $env (dict "name" "STOA_LOG" "value" .) }}{{ end -}}
{{- $_ := set $container "env" $env -}}
{{- include "stoa.extend" (list $container "env" "name" (print $component ".extraEnv") $values.extraEnv) -}}
{{- include "stoa.extend" (list $container "volumeMounts" "mountPath" (print $component ".extraVolumeMounts") $values.extraVolumeMounts) -}}
{{- include "stoa.extend" (list $pod.spec "volumes" "name" (print $component ".extraVolumes") $values.extraVolumes) -}}
{{- $_ = set $pod.spec "containers" (list $container) -}}
{{- $pod = mergeOverwrite (include "stoa.podDefaults" (list $root $component) | fromYaml) $pod -}}
{{- with $root.Values.image.architecture -}}
  {{- $selector := merge dict ($pod.spec.nodeSelector | default dict) (dict "kubernetes.io/arch" .) -}}
  {{- if ne (get $selector "kubernetes.io/arch") . -}}
    {{- fail (printf "image.architecture: %s, but a nodeSelector of the %s pods requires %s" . $component (get $selector "kubernetes.io/arch")) -}}
  {{- end -}}
  {{- $_ = set $pod.spec "nodeSelector" $selector -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end }}

{{/* Takes (list OBJECT FIELD KEY VALUES-PATH ITEMS), and appends ITEMS to the list OBJECT.FIELD, in which KEY is unique. */}}
{{- define "stoa.extend" -}}
{{- $object := first . }}{{ $field := index . 1 }}{{ $key := index . 2 }}{{ $path := index . 3 -}}
{{- range $item := last . -}}
  {{- $items := get $object $field | default list -}}
  {{- range $items -}}
    {{- if eq (get . $key) (get $item $key) }}{{ fail (printf "%s: the %s %s is already in use" $path $key (get . $key)) }}{{ end -}}
  {{- end -}}
  {{- $_ := set $object $field (append $items $item) -}}
{{- end -}}
{{- end }}

{{/* Takes (list DIRECTORY MOUNTS). "true" if the directory is on one of them. */}}
{{- define "stoa.isMounted" -}}
{{- range last . -}}
  {{- if hasPrefix (print (clean .mountPath) "/") (print (clean (first $)) "/") }}true{{ break }}{{ end -}}
{{- end -}}
{{- end }}

{{- define "stoa.podDefaults" -}}
{{- $root := first . -}}
{{- $values := get $root.Values (last .) -}}
metadata:
  labels: {{ merge (include "stoa.labels" . | fromYaml) ($values.podLabels | default dict) | toJson }}
  {{- /* Helm removes a null only if it overrides a default, and not one that overrides another values file. */}}
  {{- $annotations := dict }}
  {{- range $key, $value := $values.podAnnotations }}
    {{- if kindIs "string" $value }}{{ $_ := set $annotations $key $value }}{{ end }}
  {{- end }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  serviceAccountName: {{ include "stoa.fullname" $root }}-{{ last . }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{ toJson $root.Values.podSecurityContext }}
  {{- with $root.Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- if hasKey $values "replicas" }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: topology.kubernetes.io/zone
            labelSelector: {matchLabels: {{ include "stoa.labels" . | fromYaml | toJson }}}
  {{- end }}
  {{- range $key, $value := pick $values "nodeSelector" "tolerations" "priorityClassName" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
{{- end }}

{{- define "stoa.containerDefaults" -}}
{{- $root := first . -}}
{{- $values := last . -}}
image: {{ include "stoa.image" $root | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with $values.resources }}
resources: {{ toJson . }}
{{- end }}
{{- with $values.extraEnvFrom }}
envFrom: {{ toJson . }}
{{- end }}
{{- end }}

{{/*
The POD of a component that runs a `stoa` command as a client. Takes a dict with root, component, principal, args and
restartPolicy. If `secret` is not empty, that Secret is mounted at `secretPath`. It may be absent with `secretOptional`.
`command` replaces `stoa`.
*/}}
{{- define "stoa.clientPod" -}}
spec:
  restartPolicy: {{ .restartPolicy }}
  containers:
    - name: {{ .component }}
      {{- /* The kubelet would expand $(NAME) and $$. */}}
      command: {{ .command | default (list "stoa") | toJson | replace "$" "$$" }}
      args: {{ concat .args ((get .root.Values .component).extraArgs | default list) | toJson | replace "$" "$$" }}
      env:
        - {name: STOA_SEEDS, value: {{ include "stoa.seeds" .root | quote }}}
        - {name: STOA_CERTS, value: /etc/stoa/tls}
        - {name: STOA_PRINCIPAL, value: {{ quote .principal }}}
        - {name: HOME, value: /tmp}
      volumeMounts:
        - {name: tls, mountPath: /etc/stoa/tls, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if .secret }}
        - {name: secret, mountPath: {{ .secretPath }}, readOnly: true}
        {{- end }}
  volumes:
    - name: tls
      secret: {secretName: {{ get (include "stoa.clients" .root | fromJson) .principal }}, defaultMode: 0440}
    - name: tmp
      emptyDir: {}
    {{- with .secret }}
    - name: secret
      secret: {secretName: {{ quote . }}, defaultMode: 0440{{ if $.secretOptional }}, optional: true{{ end }}}
    {{- end }}
{{- end }}
