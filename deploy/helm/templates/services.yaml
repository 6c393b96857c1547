# For clients: the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "axon.labels" . }}
spec:
  selector: {{ include "axon.labels" . }}
  ports:
    - { name: api, port: 9000 }
---
# Pods need each other's names to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "axon.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "axon.labels" . }}
  ports:
    - { name: api, port: 9000 }
    - { name: peer, port: 9001 }
