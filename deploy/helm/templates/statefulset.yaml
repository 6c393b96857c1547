{{- $name := .Release.Name }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $port := int .Values.port }}
{{- $peerPort := add1 $port }}
{{- $members := include "axon.members" . }}
{{- if not $members }}{{ fail "replicas and voters must be positive numbers" }}{{ end }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* A lower number of voters counts only once the pods that stay have it. */}}
{{- $specs := list (dig "spec" dict $running) }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $specs = append $specs (dig "spec" dict (lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal))) }}
{{- end }}
{{- $runningVoters := 0 }}
{{- range regexFindAll "--voters=[0-9]+" (toJson $specs) -1 }}
{{- $runningVoters = max $runningVoters (trimPrefix "--voters=" . | int) }}
{{- end }}
{{- if lt (int .Values.replicas) (min (dig "spec" "replicas" 0 $running) (int $runningVoters)) }}{{ fail "fewer replicas than voters could lose the quorum: first lower voters, and wait until `axon member ls` shows that only the pods that stay are voters" }}{{ end }}
{{- /* A standby takes over the vote of a pod that is down, so a scale-down could then stop a second voter. */}}
{{- $runningReplicas := int (dig "spec" "replicas" 0 $running) }}
{{- if lt (int .Values.replicas) $runningReplicas }}
{{- $unready := list }}
{{- range $ordinal := until $runningReplicas }}
{{- $pod := printf "%s-%d" $name $ordinal }}
{{- $ready := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = true }}{{ end }}
{{- end }}
{{- $stays := lt $ordinal (int $.Values.replicas) }}
{{- if and $stays (not $ready) }}{{ $unready = append $unready $pod }}{{ end }}
{{- if and (not $stays) $ready $unready }}{{ fail (printf "fewer replicas could lose the quorum while a pod that stays is not ready: first repair %s" (join ", " $unready)) }}{{ end }}
{{- end }}
{{- end }}
{{- if or (lt $port 1024) (gt $port 65534) }}{{ fail "port must be between 1024 and 65534" }}{{ end }}
{{- if not (kindIs "string" .Values.image) }}{{ fail "image must be NAME:TAG" }}{{ end }}
{{- $expected := .Values.expectedClusterId | default "" }}
{{- if not (and (kindIs "string" $expected) (regexMatch "^([0-9a-f]{32})?$" (toString $expected))) }}{{ fail "expectedClusterId must be a string of 32 hexadecimal digits" }}{{ end }}
{{- if and .Values.archive.keySecret (not .Values.archive.url) }}{{ fail "archive.keySecret needs archive.url" }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "axon.labels" . }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod becomes ready alone.
  podManagementPolicy: Parallel
  # A rolling update would stop a second voter while one is down. See rollout.yaml.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  selector:
    matchLabels: {{ include "axon.labels" . }}
  template:
    metadata:
      labels: {{ include "axon.labels" . }}
    spec:
      serviceAccountName: {{ quote .Values.serviceAccountName }}
      automountServiceAccountToken: false
      # The variables of a service could be taken for settings.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      # The sleep before SIGTERM, and up to 30 s for the shutdown.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.topologyKey }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ . }}
              labelSelector:
                matchLabels: {{ include "axon.labels" $ }}
      {{- end }}
      containers:
        - name: axon
          image: {{ .Values.image }}
          args:
            - run
            - --name=$(POD_NAME)
            - --listen={{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}:{{ $port }}
            - --advertise=$(POD_NAME).{{ include "axon.peers" . }}
            {{- with .Values.expectedClusterId }}
            - --expected-cluster-id={{ . }}
            {{- end }}
            - --voters={{ .Values.voters }}
            - --public-hosts={{ $name }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.{{ .Values.clusterDomain }}
            - --token-file=/etc/axon/token
            {{- with join "," .Values.plaintextClients }}
            - --plaintext-clients={{ . }}
            {{- end }}
            {{- if .Values.clientCASecret }}
            - --tls-client-ca=/etc/axon/client-ca.pem
            - --tls-client-auth={{ .Values.clientAuth }}
            {{- end }}
            {{- if .Values.clientCRLSecret }}
            - --tls-client-crl=/etc/axon/client-ca.crl
            {{- end }}
            {{- with .Values.archive.url }}
            - --archive={{ . }}
            - --archive-key-file=/etc/axon/archive.key
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Variables, so that `axon-server create-cluster` needs no arguments in `kubectl exec`.
            - { name: AXON_MEMBERS, value: {{ quote $members }} }
            - { name: AXON_SECRET_FILE, value: /etc/axon/secret }
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ . }} }
          {{- end }}
          ports:
            - { name: api, containerPort: {{ $port }} }
            - { name: peer, containerPort: {{ $peerPort }} }
          # A large store can take a long time to recover after a crash.
          startupProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
          # Keep serving until every node has removed this pod from the service.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          resources: {{ toJson .Values.resources }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/axon }
            - { name: secrets, mountPath: /etc/axon, readOnly: true }
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ .Values.existingSecret | default $name | quote }} }
              {{- with .Values.clientCASecret }}
              # Only the certificate: the Secret may also hold the CA's key.
              - secret: { name: {{ quote . }}, items: [{ key: ca.crt, path: client-ca.pem }] }
              {{- end }}
              {{- with .Values.clientCRLSecret }}
              - secret: { name: {{ quote . }}, items: [{ key: ca.crl, path: client-ca.crl }] }
              {{- end }}
              {{- if .Values.archive.url }}
              - secret: { name: {{ required "archive.url needs archive.keySecret" .Values.archive.keySecret }} }
              {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
