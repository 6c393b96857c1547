{{- $name := printf "%s-rollout" .Release.Name }}
{{- /* Not the labels of the replicas, which the services and the disruption budget select. */}}
{{- $podLabels := dict "app.kubernetes.io/name" "axon-rollout" "app.kubernetes.io/instance" .Release.Name | toJson }}
# Replaces the outdated pods of the StatefulSet; see rollout.sh. This is not a hook, so that it also
# follows tools that only render the chart, and resumes a rollout that had to wait for hours.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "axon.labels" . }}
spec:
  # No deadline: a rollout takes as long as the replicas need.
  progressDeadlineSeconds: 2147483647
  revisionHistoryLimit: 0
  selector:
    matchLabels: {{ $podLabels }}
  template:
    metadata:
      labels: {{ $podLabels }}
      annotations:
        # Helm's `--wait` ignores a StatefulSet with `OnDelete`. So each change starts a new pod here,
        # which becomes ready when the rollout is complete.
        checksum: {{ print (include (print .Template.BasePath "/statefulset.yaml") .) (.Files.Get "rollout.sh") | sha256sum }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 1
      {{- include "axon.helperPod" . | nindent 6 }}
      initContainers:
        - {{ include "axon.shell" . | indent 10 | trim }}
      containers:
        - name: rollout
          image: {{ include "axon.kubectlImage" . }}
          command: [/work/busybox, sh, -euc]
          args:
            - |
              /work/busybox ln -sf busybox /work/sleep
              export HOME=/work PATH="$PATH:/work"
              {{- if include "axon.creates" . }}

              # `helm install --wait` runs the hook that creates the cluster only once this pod is ready.
              generation=$(kubectl get statefulset {{ .Release.Name }} -o 'jsonpath={.metadata.generation}' --ignore-not-found)
              [ "${generation:-1}" != 1 ] || : >/work/ready
              {{- end }}

              roll_out() { /work/busybox sh /etc/axon/rollout.sh {{ .Release.Name }}; }
              until roll_out; do sleep 10; done
              : >/work/ready

              # The script prints only if it has work to do. This pod must then become unready, because a
              # rollback returns to it and starts no new one.
              while sleep 10; do
                { roll_out && echo complete; } | while read -r line; do
                  if [ "$line" = complete ]; then : >/work/ready; else /work/busybox rm -f /work/ready && echo "$line"; fi
                done
              done
          readinessProbe:
            exec: { command: [/work/busybox, test, -e, /work/ready] }
            periodSeconds: 2
            timeoutSeconds: 5
          {{- include "axon.helperContainer" . | nindent 10 }}
          volumeMounts:
            - { name: work, mountPath: /work }
            - { name: script, mountPath: /etc/axon, readOnly: true }
      volumes:
        - { name: work, emptyDir: {} }
        - { name: script, configMap: { name: {{ $name }} } }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "axon.labels" . }}
data:
  rollout.sh: |
    {{- .Files.Get "rollout.sh" | nindent 4 }}
