{{- $deployment := eq .Values.kind "Deployment" }}
{{- if and .Values.autoscaling.enabled (not $deployment) }}
{{- fail "autoscaling is for kind: Deployment; a DaemonSet has an instance on every node that it selects" }}
{{- end }}
{{- $annotations := dict }}
{{- with include "tidegate.servingConfig" . }}
{{- $_ := set $annotations "tidegate/previous-config" . }}
{{- end }}
{{- $replicas := .Values.replicas }}
{{- if .Values.autoscaling.enabled }}
{{- $replicas = include "tidegate.keptReplicas" . }}
{{- if $replicas }}
{{- $_ := set $annotations "tidegate/keeps-replicas" "true" }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: {{ .Values.kind }}
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
  {{- with $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if and $deployment $replicas }}
  replicas: {{ int $replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "tidegate.selector" . | nindent 6 }}
  {{- if .Values.strategy }}
  {{ ternary "strategy" "updateStrategy" $deployment }}:
    {{- toYaml .Values.strategy | nindent 4 }}
  {{- else if $deployment }}
  strategy:
    rollingUpdate:
      {{- if .Values.hostNetwork }}
      # If there are few nodes, the new pod needs the ports of the old one.
      maxSurge: 0
      maxUnavailable: 1
      {{- else }}
      # Start all new pods first, if the nodes have room: clients of an old pod then reconnect to a new one, not to another old one.
      maxSurge: 100%
      maxUnavailable: 0
      {{- end }}
  {{- else }}
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 1
  {{- end }}
  # Gives a new pod time to get its share of clients before the next old pod closes its connections.
  minReadySeconds: 10
  template:
    metadata:
      labels:
        {{- include "tidegate.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- toYaml (merge (deepCopy (default dict .Values.podAnnotations)) (dict "kubectl.kubernetes.io/default-container" "tidegate")) | nindent 8 }}
    spec:
      # Longer than drain.delay and drain.timeout together.
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- include "tidegate.pod" . | nindent 6 }}
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $deployment }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "tidegate.selector" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "tidegate.selector" . | nindent 14 }}
      {{- end }}
      initContainers:
        # While it runs, Kubernetes publishes the pod's address. Otherwise the first instances would look up the name of the seeds
        # before it exists, and CoreDNS would repeat that answer for 30 s. It reads no file: an injector may not have written it yet.
        - name: wait-for-dns
          args: [version]
          {{- include "tidegate.container" . | nindent 10 }}
      containers:
        - name: tidegate
          args: [run, -c, /etc/tidegate/config/tidegate.toml]
          {{- include "tidegate.container" . | nindent 10 }}
          ports:
            {{- if .Values.service.mqttPort }}
            - {name: mqtt, containerPort: 1883}
            {{- end }}
            {{- if .Values.tls.secretName }}
            - {name: mqtts, containerPort: 8883}
            {{- end }}
            {{- range .Values.service.extraPorts }}
            - {name: {{ .name }}, containerPort: {{ .containerPort }}}
            {{- end }}
            - {name: admin, containerPort: 9090}
            - {name: gossip, containerPort: 7946, protocol: UDP}
          # 503 during a drain, when Kubernetes has already removed the pod, and while no broker is up.
          readinessProbe:
            httpGet: {path: /readyz, port: admin{{ include "tidegate.probeHost" . }}}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          # The admin thread answers even if the data path is busy. Unavailable brokers do not cause a restart, and neither
          # does a flood on the admin API: for a probe, it closes a connection that has sent no valid token.
          livenessProbe:
            httpGet: {path: /healthz, port: admin{{ include "tidegate.probeHost" . }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
      volumes:
        - name: config
          configMap: {name: {{ include "tidegate.configName" . }}}
        {{- include "tidegate.volumes" . | nindent 8 }}
