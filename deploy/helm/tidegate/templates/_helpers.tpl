{{/*
`helm upgrade --reuse-values` leaves out the defaults of values that the installed chart did not have. So templates must work without
them: write (.Values.table).key for those.
*/}}

{{- define "tidegate.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 54 | trimSuffix "-" -}}
{{- else if contains $name .Release.Name -}}
{{- .Release.Name | trunc 54 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 54 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Labels for selectors, which must not change during the life of a release. */}}
{{- define "tidegate.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "tidegate.labels" -}}
{{ include "tidegate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: tidegate
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The default is not in values.yaml, because Helm merges maps: it would stay in a selector that a user sets. */}}
{{- define "tidegate.brokerSelector" -}}
{{- toYaml (default (dict "apps.emqx.io/instance" "emqx") .Values.brokers.selector) -}}
{{- end -}}

{{/* All addresses of the pod's family. */}}
{{- define "tidegate.anyHost" -}}
{{- if .Values.ipv6 -}}[::]{{- else -}}0.0.0.0{{- end -}}
{{- end -}}

{{/* With hostNetwork, the admin API uses loopback, unless Prometheus scrapes it. */}}
{{- define "tidegate.adminHost" -}}
{{- if and .Values.hostNetwork (not .Values.podMonitor.enabled) (not (.Values.serviceMonitor).enabled) -}}127.0.0.1{{- else -}}{{ include "tidegate.anyHost" . }}{{- end -}}
{{- end -}}

{{/* Not empty if the instances accept read.token. A monitor gets no other token. */}}
{{- define "tidegate.hasReadToken" -}}
{{- if or .Values.readToken .Values.podMonitor.enabled (.Values.serviceMonitor).enabled -}}true{{- end -}}
{{- end -}}

{{/* https if the configuration has admin.tls, in any of the spellings of TOML. The probes need no TLS even then. */}}
{{- define "tidegate.adminScheme" -}}
{{- $pattern := `(?m)^\s*(\[?admin\.tls\b|admin *= *\{.*\btls\b|\[admin\].*(\n\s*[^\[\s].*)*\n\s*tls\b)` -}}
{{ ternary "https" "http" (regexMatch $pattern (include "tidegate.config" .)) }}
{{- end -}}

{{- define "tidegate.probeHost" -}}
{{- if eq (include "tidegate.adminHost" .) "127.0.0.1" -}}, host: 127.0.0.1{{- end -}}
{{- end -}}

{{/* For pods that are not instances. No Service, budget or policy of the tier selects them. */}}
{{- define "tidegate.hookLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 58 | trimSuffix "-" }}-hook
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{/* The brokers' name in DNS, if it is not that of the chart's own Service. */}}
{{- define "tidegate.discover" -}}
{{- $brokers := .Values.brokers -}}
{{- if and $brokers.name (or $brokers.discover $brokers.selector) -}}
{{- fail "brokers.name replaces brokers.discover and brokers.selector: set only one" -}}
{{- else if $brokers.name -}}
dns+a://{{ $brokers.name }}:{{ int $brokers.port }}
{{- else -}}
{{ $brokers.discover }}
{{- end -}}
{{- end -}}
