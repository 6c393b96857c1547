{{- if or .Values.admin.name .Values.admin.passwordSecret }}
{{- if and .Values.clientCASecret (ne .Values.clientAuth "optional") }}
{{- fail "the job that creates admin.name has no client certificate: set clientAuth=optional, or create the user yourself" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-admin
  labels: {{ include "axon.labels" . }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    # A job that has failed stays, with its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # `helm uninstall` leaves hooks, so the job must not wait for the cluster forever.
  activeDeadlineSeconds: 3600
  template:
    metadata:
      # Not the labels of the replicas, which the services and the disruption budget select.
      labels: { app.kubernetes.io/name: axon-admin, app.kubernetes.io/instance: {{ quote .Release.Name }} }
    spec:
      restartPolicy: Never
      serviceAccountName: {{ quote .Values.serviceAccountName }}
      automountServiceAccountToken: false
      {{- include "axon.helperPod" . | nindent 6 }}
      initContainers:
        - {{ include "axon.shell" . | indent 10 | trim }}
      containers:
        - name: admin
          image: {{ .Values.image }}
          command: [/work/busybox, sh, -euc]
          args:
            - |
              axon-server ca --secret-file /etc/axon/secret >"$AXON_CA"
              axon() { command axon --token-file /etc/axon/token "$@"; }

              # The replicas may not have started yet.
              until users=$(axon user ls --json); do /work/busybox sleep 2; done

              # Any user counts, so that one who was removed on purpose does not return.
              case $users in *'"name"'*)
                echo "the cluster already has users"
                exit
              esac

              # An interrupted run may have left the role.
              permissions=read,write,operator,admin
              axon role add admin --allow $permissions || axon role set admin --allow $permissions
              axon user add --roles admin --password-file /etc/axon/password -- "$ADMIN_NAME"
          env:
            - { name: ADMIN_NAME, value: {{ required "admin.passwordSecret needs admin.name" .Values.admin.name | quote }} }
            - { name: AXON_ENDPOINTS, value: "https://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:{{ int .Values.port }}" }
            - { name: AXON_CA, value: /work/ca.pem }
          {{- include "axon.helperContainer" . | nindent 10 }}
          volumeMounts:
            - { name: work, mountPath: /work }
            - { name: secrets, mountPath: /etc/axon, readOnly: true }
      volumes:
        - { name: work, emptyDir: {} }
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ .Values.existingSecret | default .Release.Name | quote }}
                  items: [{ key: secret, path: secret }, { key: token, path: token }]
              - secret:
                  name: {{ required "admin.name needs admin.passwordSecret" .Values.admin.passwordSecret | quote }}
                  items: [{ key: password, path: password }]
{{- end }}
