{{- $config := include "tidegate.config" . }}
{{- if and (include "tidegate.hasReadToken" .) (not (and (contains "secrets/read.token" $config) (contains "write_token_file" $config))) }}
{{- fail "with a monitor or readToken, [admin] in config or settings needs token_file = \"/etc/tidegate/secrets/read.token\" and a write_token_file" }}
{{- end }}
{{- if and (or .Values.podMonitor.enabled (.Values.serviceMonitor).enabled) (eq (include "tidegate.adminScheme" .) "https") }}
{{- fail "the chart's monitors scrape by HTTP, which admin.tls refuses: set readToken=true instead, and write a monitor with scheme: https and a tlsConfig (docs/kubernetes.md)" }}
{{- end }}
{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alerts in deploy/prometheus/rules.yml expect the job name "tidegate".
  jobLabel: app.kubernetes.io/part-of
  selector:
    matchLabels:
      {{- include "tidegate.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ .Values.podMonitor.interval }}
      authorization:
        credentials: {name: {{ .Values.secretName }}, key: read.token}
      # The operator puts the port's name into the label `endpoint`, in which tidegate names the broker.
      relabelings:
        - {action: labeldrop, regex: endpoint}
{{- end }}
{{- if (.Values.serviceMonitor).enabled }}
{{- if .Values.podMonitor.enabled }}
{{- fail "podMonitor and serviceMonitor would each scrape all instances, and every sum would double: enable one" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  jobLabel: app.kubernetes.io/part-of
  selector:
    matchLabels:
      {{- include "tidegate.selector" . | nindent 6 }}
      app.kubernetes.io/component: admin
  endpoints:
    - port: admin
      interval: {{ default "15s" .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ .Values.secretName }}, key: read.token}
      # The operator puts the port's name into the label `endpoint`, in which tidegate names the broker.
      relabelings:
        - {action: labeldrop, regex: endpoint}
{{- end }}
{{- if (.Values.prometheusRule).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $groups := (.Files.Get "files/rules.yml" | fromYaml).groups }}
  {{- with .Values.prometheusRule.manualUrl }}
  {{- $rule := dict "record" "tidegate:manual" "expr" "vector(1)" "labels" (dict "url" (trimSuffix "/" .)) }}
  {{- $groups = append $groups (dict "name" "tidegate-manual" "rules" (list $rule)) }}
  {{- end }}
  {{- dict "groups" $groups | toYaml | nindent 2 }}
{{- end }}
{{- if (.Values.dashboard).enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tidegate.fullname" . }}-dashboard
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    {{- with .Values.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  tidegate.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
