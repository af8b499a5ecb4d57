{{/* The configuration file. deploy/kubernetes/tidegate.toml has the same keys, with the reasons for their values. */}}

{{- define "tidegate.config" -}}
{{- if .Values.config -}}
{{- if or .Values.extraConfig .Values.settings -}}
{{- fail "extraConfig and settings are added to the configuration that the chart makes; with config of your own put them there" -}}
{{- end -}}
{{- if not (regexMatch "bind *= *\"(0\\.0\\.0\\.0|\\[::\\]):9090\"" .Values.config) -}}
{{- fail "config: the probes come from outside of the pod; it needs [admin] with bind = \"0.0.0.0:9090\" and token_file = \"/etc/tidegate/secrets/admin.token\"" -}}
{{- end -}}
{{ .Values.config }}
{{- else -}}
{{- $tables := include "tidegate.generated" . | fromYaml -}}
{{- include "tidegate.merge" (list $tables (default dict .Values.settings)) -}}
{{- /* Only for EMQX 5 and later. Another port than theirs may belong to a server that has only the default path. */ -}}
{{- $health := dig "pools" "emqx" "health" dict $tables -}}
{{- if and (eq (toString $health.probe) "http") (empty (pick $health "port" "path" "fallback_path")) -}}
{{- $_ := set $health "fallback_path" "/api/v5/status" -}}
{{- end -}}
# Made by the chart. config/tidegate.toml of the sources explains every key.
{{- range $name, $table := omit $tables "listeners" "pools" }}

[{{ include "tidegate.tomlKey" $name }}]{{ include "tidegate.tomlLines" $table }}
{{- end }}
{{- range $name, $table := $tables.listeners }}

[[listeners]]{{ include "tidegate.tomlLines" (merge $table (dict "name" $name)) }}
{{- end }}
{{- /* The pool emqx comes last, because extraConfig may begin with more of its keys. */}}
{{- range $pools := list (omit $tables.pools "emqx") (pick $tables.pools "emqx") }}
{{- range $name, $table := $pools }}

[pools.{{ include "tidegate.tomlKey" $name }}]{{ include "tidegate.tomlLines" $table }}
{{- end }}
{{- end }}
{{- with .Values.extraConfig }}

{{ . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A changed configuration is a new ConfigMap, so a pod never gets another one than it has started with. */}}
{{- define "tidegate.configName" -}}
{{ include "tidegate.fullname" . }}-{{ include "tidegate.config" . | sha256sum | trunc 8 }}
{{- end -}}

{{- define "tidegate.proxyProtocol" -}}
{{ default (ternary "v2" "off" (empty .Values.brokers.name)) .Values.brokers.proxyProtocol }}
{{- end -}}

{{- define "tidegate.generated" -}}
{{- $name := include "tidegate.fullname" . -}}
{{- $any := include "tidegate.anyHost" . -}}
{{- $brokers := .Values.brokers -}}
{{- $hasLogin := ((((.Values.settings).pools).emqx).health).username -}}
{{- $probe := default (ternary "http" (ternary "tcp" "mqtt" (empty $hasLogin)) (empty $brokers.name)) $brokers.probe -}}
admin:
  bind: "{{ include "tidegate.adminHost" . }}:9090"
  {{- if include "tidegate.hasReadToken" . }}
  token_file: /etc/tidegate/secrets/read.token
  write_token_file: /etc/tidegate/secrets/admin.token
  {{- else }}
  token_file: /etc/tidegate/secrets/admin.token
  {{- end }}
dns: {ttl_ceiling: 5s}
limits: {max_connections: {{ int .Values.maxConnections }}}
drain:
  delay: 5s
  rate: {{ int .Values.drainRate }}
  timeout: {{ max 1 (sub (int .Values.terminationGracePeriodSeconds) 15) }}s
cluster:
  {{- if .Values.ipv6 }}
  bind: "[::]:7946"
  advertise: "[${POD_IP}]:7946"
  {{- else }}
  advertise: "${POD_IP}:7946"
  {{- end }}
  seeds: ["dns+a://{{ $name }}-gossip:7946"]
  keys_file: /etc/tidegate/secrets/gossip.keys
listeners:
  {{- if .Values.service.mqttPort }}
  mqtt: {bind: "{{ $any }}:1883", protocol: mqtt, pool: emqx}
  {{- end }}
  {{- if .Values.tls.secretName }}
  mqtts: {bind: "{{ $any }}:8883", protocol: mqtt, pool: emqx, tls: {cert: /etc/tidegate/tls/tls.crt, key: /etc/tidegate/tls/tls.key}}
  {{- end }}
pools:
  emqx:
    discover: {{ include "tidegate.discover" . | default (printf "dns+a://%s-brokers:%d" $name (int $brokers.port)) | quote }}
    proxy_protocol: {{ include "tidegate.proxyProtocol" . | quote }}
    {{- with $brokers.maxConnections }}
    max_connections: {{ int . }}
    {{- end }}
    {{- if $brokers.apiKeySecret }}
    load: {token_file: /etc/tidegate/emqx/emqx.token{{ if ne (int $brokers.httpPort) 18083 }}, url: "http://{address}:{{ int $brokers.httpPort }}/api/v5/prometheus/stats"{{ end }}}
    {{- end }}
    {{- with $brokers.emptyEvacuatingAfter | default (ternary "" "5s" (or (empty $brokers.apiKeySecret) (ne $probe "http"))) }}
    empty_evacuating_after: {{ quote . }}
    {{- end }}
    health:
      probe: {{ $probe }}
      interval: 2s
      {{- if and (eq $probe "http") (ne (int $brokers.httpPort) 18083) }}
      port: {{ int $brokers.httpPort }}
      {{- end }}
      {{- if $brokers.routingTopic }}
      routing:
        topic: {{ quote $brokers.routingTopic }}
        {{- with $brokers.emptyCutOffAfter }}
        empty_after: {{ quote . }}
        {{- end }}
      {{- else if $brokers.emptyCutOffAfter }}
      {{- fail "brokers.emptyCutOffAfter needs brokers.routingTopic" }}
      {{- end }}
{{- end -}}

{{/* (list TARGET CHANGES): changes the map TARGET. Unlike with mergeOverwrite, null removes a key. */}}
{{- define "tidegate.merge" -}}
{{- $target := first . -}}
{{- range $key, $value := last . -}}
{{- if kindIs "invalid" $value -}}
{{- $_ := unset $target $key -}}
{{- else if kindIs "map" $value -}}
{{- if not (kindIs "map" (get $target $key)) }}{{ $_ := set $target $key dict }}{{ end -}}
{{- include "tidegate.merge" (list (get $target $key) $value) -}}
{{- else -}}
{{- $_ := set $target $key $value -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Helm reads all numbers of a values file as floats, and its toToml writes them so. JSON writes whole ones as integers. */}}
{{- define "tidegate.tomlValue" -}}
{{- $items := list -}}
{{- if kindIs "map" . -}}
{{- range $key, $value := . -}}
{{- $items = append $items (printf "%s = %s" (include "tidegate.tomlKey" $key) (include "tidegate.tomlValue" $value)) -}}
{{- end -}}
{ {{ join ", " $items }} }
{{- else if kindIs "slice" . -}}
{{- range . }}{{ $items = append $items (include "tidegate.tomlValue" .) }}{{ end -}}
[{{ join ", " $items }}]
{{- else -}}
{{ toRawJson . }}
{{- end -}}
{{- end -}}

{{- define "tidegate.tomlKey" -}}
{{ ternary . (toRawJson .) (regexMatch "^[A-Za-z0-9_-]+$" .) }}
{{- end -}}

{{- define "tidegate.tomlLines" -}}
{{- range $key, $value := . }}
{{ include "tidegate.tomlKey" $key }} = {{ include "tidegate.tomlValue" $value }}
{{- end }}
{{- end -}}
