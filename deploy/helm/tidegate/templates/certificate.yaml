{{- if (.Values.certificate).enabled }}
{{- if not (and .Values.tls.secretName (.Values.certificate.issuerRef).name .Values.certificate.dnsNames) }}
{{- fail "certificate needs certificate.issuerRef.name, certificate.dnsNames and tls.secretName" }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "tidegate.fullname" . }}
  labels:
    {{- include "tidegate.labels" . | nindent 4 }}
spec:
  secretName: {{ .Values.tls.secretName }}
  issuerRef: {{ toJson .Values.certificate.issuerRef }}
  dnsNames: {{ toJson .Values.certificate.dnsNames }}
{{- end }}
