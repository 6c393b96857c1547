{{- define "axon.labels" -}}
{ app.kubernetes.io/name: axon, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}

{{- /* The peer addresses of the first pods. The other pods are not listed, so that scaling restarts no pod. */}}
{{- define "axon.members" -}}
{{- $members := list }}
{{- range until (int (min .Values.replicas .Values.voters)) }}
{{- $members = append $members (printf "%s-%d.%s:%d" $.Release.Name . (include "axon.peers" $) (add1 $.Values.port)) }}
{{- end }}
{{- join "," $members }}
{{- end }}

{{- define "axon.peers" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- /*
Not empty if this is a `helm install` that may create the cluster. A tool that only renders the chart
calls each run an installation. It has no API server, so its lookups are empty; with one, even an
empty list has fields.
*/}}
{{- define "axon.creates" -}}
{{- if and .Release.IsInstall (not .Values.expectedClusterId) (lookup "v1" "Secret" .Release.Namespace "") }}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}true{{ end }}
{{- end }}
{{- end }}

{{- /* The defaults are repeated here, because `--reuse-values` ignores the new values of a chart. */}}
{{- define "axon.kubectlImage" -}}
{{ .Values.kubectlImage | default "registry.k8s.io/kubectl:v1.34.3" }}
{{- end }}

{{- define "axon.shellImage" -}}
{{ .Values.shellImage | default "busybox:1.37-musl" }}
{{- end }}

{{- /* The settings of the pods that are not replicas, and of their containers. */}}
{{- define "axon.helperPod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "axon.helperContainer" -}}
resources:
  requests: { cpu: 10m, memory: 64Mi }
  limits: { memory: 128Mi }
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}

{{- /* An init container that copies a shell to the volume `work`. The images of Axon and kubectl have none. */}}
{{- define "axon.shell" -}}
name: shell
image: {{ include "axon.shellImage" . }}
command: [/bin/busybox, cp, /bin/busybox, /work/busybox]
{{ include "axon.helperContainer" . }}
volumeMounts:
  - { name: work, mountPath: /work }
{{- end }}

{{- /* A service account that exists only while hooks run. Takes its `name`, `namespace`, `hooks` and one `rule`. */}}
{{- define "axon.hookAccount" -}}
{{- $annotations := dict "helm.sh/hook" .hooks "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "name" .name "annotations" $annotations | toJson -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules: [{{ .rule }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }} }
subjects: [{ kind: ServiceAccount, name: {{ .name }}, namespace: {{ quote .namespace }} }]
{{- end }}
