{{- if ne (include "tidegate.adminHost" .) "127.0.0.1" }}
# `helm test`: an instance accepts the token and is ready, which it only is with a broker that works.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "tidegate.fullname" . }}-test
  labels:
    {{- toYaml (merge (include "tidegate.hookLabels" . | fromYaml) (default dict .Values.podLabels)) | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- include "tidegate.hookAnnotations" . | nindent 4 }}
spec:
  {{- include "tidegate.hookPod" . | nindent 2 }}
  containers:
    {{- range list "status" "pools" }}
    - name: {{ . }}
      args: [{{ . }}, --admin, "{{ include "tidegate.adminScheme" $ }}://{{ include "tidegate.fullname" $ }}-admin:9090"]
      {{- include "tidegate.container" $ | nindent 6 }}
    {{- end }}
{{- end }}
