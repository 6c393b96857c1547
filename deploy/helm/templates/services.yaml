# For clients: the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "axon.labels" . }}
spec:
  selector: {{ include "axon.labels" . }}
  ports:
    # By name, so that it still reaches the old pods while `port` changes.
    - { name: api, port: {{ int .Values.port }}, targetPort: api }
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
    - { name: api, port: {{ int .Values.port }} }
    - { name: peer, port: {{ add1 .Values.port }} }
