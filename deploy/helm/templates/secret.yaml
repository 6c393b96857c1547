{{- if not .Values.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "axon.labels" . }}
  annotations:
    # Like the volumes, it outlives the release.
    helm.sh/resource-policy: keep
data:
  {{- range list "secret" "token" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 48 | b64enc) $existing }}
  {{- end }}
{{- end }}
