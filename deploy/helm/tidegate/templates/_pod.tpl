{{/* What the instances have in common with the pods of the check before an upgrade and of `helm test`. */}}

{{- define "tidegate.pod" -}}
{{- $security := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- /* The group that can read the secrets. */}}
{{- $_ := set $security "fsGroup" 65532 }}
{{- if not .Values.hostNetwork }}
{{- /* A safe sysctl. Each connection to a broker needs a local port; the default range has 28 thousand per broker. */}}
{{- $_ := set $security "sysctls" (list (dict "name" "net.ipv4.ip_local_port_range" "value" "10240 65535")) }}
{{- end }}
{{- include "tidegate.merge" (list $security (default dict .Values.podSecurityContext)) -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- toYaml $security | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $key := list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with index $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A pod that runs one command. It follows the instances to their nodes, but does not keep away from them. */}}
{{- define "tidegate.hookPod" -}}
restartPolicy: Never
{{ include "tidegate.pod" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity:
  nodeAffinity: {{ toJson . }}
{{- end }}
volumes:
  # The ConfigMap does not exist yet before an upgrade.
  - name: config
    downwardAPI:
      items:
        - {path: tidegate.toml, fieldRef: {fieldPath: "metadata.annotations['tidegate/config']"}}
  {{- include "tidegate.volumes" . | nindent 2 }}
{{- end -}}

{{- define "tidegate.hookAnnotations" -}}
tidegate/config: {{ include "tidegate.config" . | toJson }}
# With the sidecar of a service mesh, the pod would never end.
sidecar.istio.io/inject: "false"
linkerd.io/inject: disabled
{{- end -}}

{{- define "tidegate.container" -}}
{{- $image := .Values.image }}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "tidegate.merge" (list $security (default dict .Values.securityContext)) }}
{{- /* Commands in `kubectl exec` need no options. */}}
{{- $admin := default dict (.Values.settings).admin }}
{{- $token := coalesce $admin.write_token_file (and (not (include "tidegate.hasReadToken" .)) $admin.token_file) "/etc/tidegate/secrets/admin.token" }}
{{- $variables := dict "TIDEGATE_CONFIG" "/etc/tidegate/config/tidegate.toml" "TIDEGATE_TOKEN_FILE" $token }}
{{- range .Values.env }}{{ $_ := unset $variables .name }}{{ end -}}
image: "{{ $image.repository }}{{ with $image.digest }}@{{ . }}{{ else }}:{{ default $.Chart.AppVersion $image.tag }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
env:
  - name: POD_IP
    valueFrom:
      fieldRef: {fieldPath: status.podIP}
  {{- range $name, $value := $variables }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.envFrom }}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  {{- toYaml $security | nindent 2 }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - {name: state, mountPath: /var/lib/tidegate}
  - {name: config, mountPath: /etc/tidegate/config, readOnly: true}
  - {name: secrets, mountPath: /etc/tidegate/secrets, readOnly: true}
  {{- if .Values.tls.secretName }}
  - {name: tls, mountPath: /etc/tidegate/tls, readOnly: true}
  {{- end }}
  {{- if .Values.brokers.apiKeySecret }}
  - {name: emqx-api-key, mountPath: /etc/tidegate/emqx, readOnly: true}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* All but the configuration. */}}
{{- define "tidegate.volumes" -}}
# Keeps drains when the container restarts, even after a power failure of all nodes. A new pod gets them from the other members.
- name: state
  emptyDir: {sizeLimit: 16Mi}
- name: secrets
  secret: {secretName: {{ .Values.secretName }}, defaultMode: 0440}
{{- with .Values.tls.secretName }}
- name: tls
  secret: {secretName: {{ . }}, defaultMode: 0440}
{{- end }}
{{- with .Values.brokers.apiKeySecret }}
- name: emqx-api-key
  secret: {secretName: {{ . }}, defaultMode: 0440}
{{- end }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}
