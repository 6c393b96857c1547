apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "axon.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "axon.labels" . }}
