{{- if not .Values.existingSecret }}
{{- /* Without an API server, every lookup is empty. With one, even an empty list has fields. */}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}
{{- fail "set existingSecret: a tool that only renders the chart cannot see an existing Secret, and would replace it each time" }}
{{- end }}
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
