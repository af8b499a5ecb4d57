{{- if not .Values.service.type }}
{{- fail "set service.type: ClusterIP for clients in the cluster, or NodePort or LoadBalancer to open the MQTT ports to others. A release that was installed without this value has LoadBalancer" }}
{{- end }}
{{- $local := and (ne .Values.service.type "ClusterIP") .Values.service.externalTrafficPolicy -}}
# The Service for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    {{- with .Values.service.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with $local }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- $details := pick .Values.service "ipFamilies" "ipFamilyPolicy" }}
  {{- if eq .Values.service.type "LoadBalancer" }}
  {{- $details = merge $details (pick .Values.service "loadBalancerClass" "loadBalancerSourceRanges") }}
  {{- end }}
  {{- range $key, $value := $details }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "tidegate.selector" . | nindent 4 }}
  ports:
    {{- $ports := list }}
    {{- if .Values.service.mqttPort }}
    {{- $ports = append $ports (dict "name" "mqtt" "port" .Values.service.mqttPort) }}
    {{- else if not (or .Values.tls.secretName .Values.service.extraPorts) }}
    {{- fail "service.mqttPort: 0 leaves no port for clients; set tls.secretName" }}
    {{- end }}
    {{- if .Values.tls.secretName }}
    {{- $ports = append $ports (dict "name" "mqtts" "port" .Values.service.mqttsPort) }}
    {{- end }}
    {{- range concat $ports (default list .Values.service.extraPorts) }}
    {{- $nodePort := and (ne $.Values.service.type "ClusterIP") (get (default dict $.Values.service.nodePorts) .name) }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}{{ with $nodePort }}, nodePort: {{ . }}{{ end }}}
    {{- end }}
{{- if ne (include "tidegate.adminHost" .) "127.0.0.1" }}
---
# The admin API and the status page of any instance that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.fullname" . }}-admin
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  selector:
    {{- include "tidegate.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9090, targetPort: admin}
{{- end }}
---
# Headless Service by which the instances find each other. It includes pods that are not ready yet, because a starting
# instance has to join the tier first.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.fullname" . }}-gossip
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "tidegate.selector" . | nindent 4 }}
  ports:
    - {name: gossip, port: 7946, targetPort: gossip, protocol: UDP}
    - {name: admin, port: 9090, targetPort: admin}
{{- if not (include "tidegate.discover" .) }}
---
# Headless Service by which the tier finds the brokers' pods. The EMQX operator's own headless Service has no MQTT port.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidegate.fullname" . }}-brokers
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods that terminate or are not ready leave the DNS answer. They keep their clients, and the tier still notices their evacuation.
  publishNotReadyAddresses: false
  selector:
    {{- include "tidegate.brokerSelector" . | nindent 4 }}
  ports:
    - {name: mqtt, port: {{ .Values.brokers.port }}, targetPort: {{ .Values.brokers.port }}}
    - {name: dashboard, port: {{ .Values.brokers.httpPort }}, targetPort: {{ .Values.brokers.httpPort }}}
{{- end }}
