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

{{/*
The replicas that a Deployment with an autoscaler has to keep in its manifest, or nothing. Kubernetes resets a field that leaves the
manifest, and the default of replicas is 1. So a Deployment that had the field before its autoscaler keeps it until the field is shared.
It keeps it no longer than that, because a rollback to a revision with another number than the autoscaler's fails with a conflict.
*/}}
{{- define "tidegate.keptReplicas" -}}
{{- $installed := include "tidegate.installed" . | fromJson -}}
{{- $autoscaler := include "tidegate.lookup" (list . "autoscaling/v2" "HorizontalPodAutoscaler" (include "tidegate.fullname" .)) | fromJson -}}
{{- $hasField := and $installed (or (not $autoscaler) (dig "metadata" "annotations" "tidegate/keeps-replicas" "" $installed)) -}}
{{- if and $hasField (not (include "tidegate.sharesReplicas" .)) -}}
{{- /* The autoscaler would move a number outside of its range at once. */ -}}
{{ $installed.spec.replicas | max .Values.autoscaling.minReplicas | min .Values.autoscaling.maxReplicas }}
{{- end -}}
{{- end -}}

{{/*
Not empty if replicas can leave the manifest without a reset: the release is applied on the server side, as by Helm 4, and another
manager owns the field, too. The manager of the release is the one that owns the selector.
*/}}
{{- define "tidegate.sharesReplicas" -}}
{{- $isShared := false -}}
{{- $isClientSide := false -}}
{{- range dig "metadata" "managedFields" list (include "tidegate.installed" . | fromJson) -}}
{{- $fields := dig "fieldsV1" "f:spec" dict . -}}
{{- if hasKey $fields "f:selector" -}}
{{- $isClientSide = or $isClientSide (ne .operation "Apply") -}}
{{- else if hasKey $fields "f:replicas" -}}
{{- $isShared = true -}}
{{- end -}}
{{- end -}}
{{- if and $isShared (not $isClientSide) }}true{{ end -}}
{{- end -}}
