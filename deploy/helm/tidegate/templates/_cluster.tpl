{{/* What the chart reads from the cluster. `helm template` and Argo CD have no cluster, so all of it is empty there. */}}

{{/* (list ROOT API_VERSION KIND NAME): an object of the namespace as JSON, or a list of them if NAME is "". */}}
{{- define "tidegate.lookup" -}}
{{- lookup (index . 1) (index . 2) (first .).Release.Namespace (index . 3) | toJson -}}
{{- end -}}

{{/* The Deployment or DaemonSet before this upgrade, as JSON. */}}
{{- define "tidegate.installed" -}}
{{- include "tidegate.lookup" (list . "apps/v1" .Values.kind (include "tidegate.fullname" .)) -}}
{{- end -}}

{{/* The name of the ConfigMap of the last complete rollout, if it is not the one of this release. */}}
{{- define "tidegate.servingConfig" -}}
{{- $installed := include "tidegate.installed" . | fromJson -}}
{{- $name := "" -}}
{{- range dig "spec" "template" "spec" "volumes" list $installed -}}
{{- if eq .name "config" }}{{ $name = (.configMap).name }}{{ end -}}
{{- end -}}
{{- $status := default dict $installed.status -}}
{{- $all := default $status.replicas $status.currentNumberScheduled -}}
{{- if lt (int (default $status.updatedReplicas $status.updatedNumberScheduled)) (int $all) -}}
{{- $name = dig "metadata" "annotations" "tidegate/previous-config" $name $installed -}}
{{- end -}}
{{- if and $name (ne $name (include "tidegate.configName" .)) }}{{ $name }}{{ end -}}
{{- end -}}
