{{- define "axon.labels" -}}
{ app.kubernetes.io/name: axon, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}
