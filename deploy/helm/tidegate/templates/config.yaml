apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tidegate.configName" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    app.kubernetes.io/component: config
  annotations:
    # The old pods need theirs until the new ones are ready.
    argocd.argoproj.io/sync-options: PruneLast=true
data:
  tidegate.toml: |
    {{- include "tidegate.config" . | nindent 4 }}
{{- with include "tidegate.servingConfig" . }}
{{- with include "tidegate.lookup" (list $ "v1" "ConfigMap" .) | fromJson }}
---
# The configuration of the pods that serve now. If the new ones fail, Kubernetes needs it to replace an old one.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .metadata.name }}
  labels:
    {{- include "tidegate.labels" $ | nindent 4 }}
    app.kubernetes.io/component: previous-config
data:
  {{- toYaml .data | nindent 2 }}
{{- end }}
{{- end }}
