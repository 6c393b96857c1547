{{- /*
A StatefulSet from chart 0.2.0 has the default `rollingUpdate`, which Kubernetes refuses together with
`OnDelete`. Helm 4 uses server-side apply, which cannot remove a default, so this job removes it first.
*/}}
{{- if dig "spec" "updateStrategy" "rollingUpdate" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- $name := printf "%s-strategy" .Release.Name }}
{{- $rule := printf "{ apiGroups: [apps], resources: [statefulsets], resourceNames: [%q], verbs: [get, patch] }" .Release.Name }}
{{ include "axon.hookAccount" (dict "name" $name "namespace" .Release.Namespace "hooks" "pre-upgrade,pre-rollback" "rule" $rule) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "axon.labels" . }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: { app.kubernetes.io/name: axon-strategy, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- include "axon.helperPod" . | nindent 6 }}
      containers:
        - name: strategy
          image: {{ include "axon.kubectlImage" . }}
          command: [kubectl, patch, statefulset/{{ .Release.Name }}, '--patch={"spec": {"updateStrategy": {"rollingUpdate": null}}}']
          {{- include "axon.helperContainer" . | nindent 10 }}
{{- end }}
