{{- /*
`helm rollback` renders nothing, so it skips the checks of a scale-down in statefulset.yaml. This job
repeats them. A tool that only renders the chart gets no job, because it would run it as any other.
*/}}
{{- if lookup "v1" "Secret" .Release.Namespace "" }}
{{- $name := printf "%s-rollback" .Release.Name }}
{{- $rule := `{ apiGroups: [""], resources: [pods], verbs: [list] }` }}
{{ include "axon.hookAccount" (dict "name" $name "namespace" .Release.Namespace "hooks" "pre-rollback" "rule" $rule) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "axon.labels" . }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels: { app.kubernetes.io/name: axon-rollback, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- include "axon.helperPod" . | nindent 6 }}
      initContainers:
        - {{ include "axon.shell" . | indent 10 | trim }}
      containers:
        - name: rollback
          image: {{ include "axon.kubectlImage" . }}
          command: [/work/busybox, sh, -euc]
          args:
            - |
              kubectl get pods -l app.kubernetes.io/name=axon,app.kubernetes.io/instance={{ .Release.Name }} -o \
                'jsonpath={range .items[*]}{.metadata.name}|{.status.conditions[?(@.type=="Ready")].status}|{.spec.containers[0].args}{"\n"}{end}' >/work/pods

              replicas={{ .Values.replicas }} stopping= risk=
              while IFS='|' read -r pod ready args; do
                voters=${args##*--voters=}
                voters=${voters%%\"*}
                if [ "${pod##*-}" -ge $replicas ]; then
                  [ "$ready" != True ] || stopping="$stopping $pod"
                elif [ "$voters" -gt $replicas ]; then
                  risk="the cluster has up to $voters voters: first lower voters"
                elif [ "$ready" != True ]; then
                  risk="a pod that stays is not ready: first repair $pod"
                fi
              done </work/pods

              if [ -n "$stopping" ] && [ -n "$risk" ]; then
                echo "This rollback would stop$stopping, which could lose the quorum, because $risk."
                echo "Nothing has changed. To clear Helm's pending rollback, roll back to the revision that is deployed."
                exit 1
              fi
          {{- include "axon.helperContainer" . | nindent 10 }}
          volumeMounts:
            - { name: work, mountPath: /work }
      volumes:
        - { name: work, emptyDir: {} }
{{- end }}
