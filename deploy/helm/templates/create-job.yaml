{{- if include "axon.creates" . }}
# Creates the cluster, once. This is a hook, because `helm rollback` would create an ordinary job again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-create
  labels: {{ include "axon.labels" . }}
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-weight: "-2"
    # A job that has failed stays, with its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # `helm uninstall` leaves hooks, so the job must not wait for the pods forever.
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: { app.kubernetes.io/name: axon-create, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ quote .Values.serviceAccountName }}
      automountServiceAccountToken: false
      {{- include "axon.helperPod" . | nindent 6 }}
      containers:
        - name: create
          image: {{ .Values.image }}
          args:
            - create-cluster
            - --members={{ include "axon.members" . }}
            - --secret-file=/etc/axon/secret
            - --wait=30m
            # The volumes of an earlier installation may hold a cluster.
            - --if-not-exists
          {{- include "axon.helperContainer" . | nindent 10 }}
          volumeMounts:
            - { name: secrets, mountPath: /etc/axon, readOnly: true }
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.existingSecret | default .Release.Name | quote }}
                  items: [{ key: secret, path: secret }]
---
# Helm's `--wait` ends before the hooks run, so this job waits for the pods in its place.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-ready
  labels: {{ include "axon.labels" . }}
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: { app.kubernetes.io/name: axon-ready, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ .Release.Name }}-rollout
      automountServiceAccountToken: true
      {{- include "axon.helperPod" . | nindent 6 }}
      containers:
        - name: ready
          image: {{ include "axon.kubectlImage" . }}
          command: [kubectl, wait, statefulset/{{ .Release.Name }}, "--for=jsonpath={.status.readyReplicas}={{ .Values.replicas }}", --timeout=1h]
          {{- include "axon.helperContainer" . | nindent 10 }}
{{- end }}
