{{- /* Only for `helm upgrade`: Argo CD would run it before the first installation, too, when its Secrets may not exist yet. */}}
{{- $isWanted := and .Release.IsUpgrade (ne (toString .Values.checkBeforeUpgrade) "false") }}
{{- if hasKey (default dict .Values.podAnnotations) "vault.hashicorp.com/agent-inject" }}
{{- /* The Job would lack the files that the injector writes, or never end beside its agent. */}}
{{- $isWanted = false }}
{{- end }}
{{- if and $isWanted (.Values.certificate).enabled }}
{{- /* cert-manager makes the Secret only after this upgrade has made the Certificate. */}}
{{- $isWanted = include "tidegate.lookup" (list . "v1" "Secret" .Values.tls.secretName) | fromJson }}
{{- end }}
{{- if $isWanted }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "tidegate.fullname" . }}-check
  labels:
    {{- include "tidegate.hookLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # A pod without its Secret or image waits for ever. This is less than Helm's timeout.
  activeDeadlineSeconds: 180
  # A failed Job stays for an hour, with its log.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- toYaml (merge (include "tidegate.hookLabels" . | fromYaml) (default dict .Values.podLabels)) | nindent 8 }}
      annotations:
        {{- include "tidegate.hookAnnotations" . | nindent 8 }}
    spec:
      {{- include "tidegate.hookPod" . | nindent 6 }}
      containers:
        - name: check
          args: [check]
          {{- include "tidegate.container" . | nindent 10 }}
{{- end }}
