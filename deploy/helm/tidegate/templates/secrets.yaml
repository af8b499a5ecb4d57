{{- /*
A Secret is only rendered when the cluster has confirmed that it is missing. Without a cluster, even the list is empty and has no `items`.
Hooks are not part of the release, so no upgrade, rollback or uninstall touches them.
*/}}
{{- if and .Release.IsInstall .Values.createSecrets }}
{{- $secrets := include "tidegate.lookup" (list . "v1" "Secret" "") | fromJson }}
{{- if hasKey $secrets "items" }}
{{- $names := list }}
{{- range $secrets.items }}{{ $names = append $names .metadata.name }}{{ end }}
{{- if and (eq .Values.secretName "tidegate") (not (has "tidegate" $names)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: tidegate
  annotations: {helm.sh/hook: pre-install}
data:
  gossip.keys: {{ randBytes 32 | printf "%s\n" | b64enc }}
  admin.token: {{ randAlphaNum 43 | printf "%s\n" | b64enc }}
  read.token: {{ randAlphaNum 43 | printf "%s\n" | b64enc }}
{{- end }}
{{- if and (eq .Values.tls.secretName "tidegate-tls") (not (has "tidegate-tls" $names)) (not .Values.certificate.enabled) }}
{{- $name := include "tidegate.fullname" . }}
{{- $certificate := genSelfSignedCert $name nil (list $name (printf "%s.%s.svc" $name .Release.Namespace)) 365 }}
---
apiVersion: v1
kind: Secret
metadata:
  name: tidegate-tls
  annotations: {helm.sh/hook: pre-install}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
{{- end }}
