{{- if .Values.networkPolicy.enabled }}
# Ingress: clients from everywhere, gossip only from the tier. Egress: DNS, the tier and the brokers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tidegate.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        {{- if .Values.service.mqttPort }}
        - {port: mqtt}
        {{- end }}
        {{- if .Values.tls.secretName }}
        - {port: mqtts}
        {{- end }}
        {{- range .Values.service.extraPorts }}
        - {port: {{ .name }}}
        {{- end }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "tidegate.selector" . | nindent 14 }}
      ports:
        - {port: gossip, protocol: UDP}
    # Prometheus, from any namespace: the API requires a token. Name the namespace of Prometheus here to refuse all others.
    # The network plugin allows the kubelet's probes.
    - from:
        {{- toYaml .Values.networkPolicy.adminFrom | nindent 8 }}
        {{- if not (has (dict "namespaceSelector" dict) .Values.networkPolicy.adminFrom) }}
        # `helm test`
        - podSelector:
            matchLabels:
              {{- include "tidegate.hookLabels" . | nindent 14 }}
        {{- end }}
      ports:
        - {port: admin}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "tidegate.selector" . | nindent 14 }}
      ports:
        - {port: 7946, protocol: UDP}
    {{- if .Values.brokers.name }}
    - ports:
        - {port: {{ .Values.brokers.port }}}
        - {port: {{ .Values.brokers.httpPort }}}
    {{- else if .Values.brokers.discover }}
    # Brokers found by DNS have no selector, and with SRV records any port.
    - ports:
        - {protocol: TCP}
    {{- else }}
    - to:
        - podSelector:
            matchLabels:
              {{- include "tidegate.brokerSelector" . | nindent 14 }}
      ports:
        - {port: {{ .Values.brokers.port }}}
        - {port: {{ .Values.brokers.httpPort }}}
    {{- end }}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
{{- end }}
