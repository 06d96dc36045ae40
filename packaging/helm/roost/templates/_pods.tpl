{{/* What all pods have in common. It passes the Pod Security level "restricted". */}}

{{- define "roost.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- $restricted := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- $_ := set $restricted "fsGroupChangePolicy" "OnRootMismatch" }}
  {{- mergeOverwrite $restricted .Values.podSecurityContext | toYaml | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "roost.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "roost.serverPod" -}}
{{ include "roost.pod" (first .) }}
# A stop may take 30 seconds for sessions and 45 for accounts.
terminationGracePeriodSeconds: 90
affinity:
  {{- with (first .).Values.affinity }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "roost.selector" . | nindent 14 }}
  {{- end }}
{{- end }}

{{- define "roost.serverPorts" -}}
{{- $ports := include "roost.ports" . | fromYaml -}}
- {name: http, containerPort: 1080}
{{- range .Values.protocols }}
- {name: {{ . }}, containerPort: {{ (get $ports .).pod }}}
{{- end }}
{{- end }}

{{/* Takes the path of the readiness probe. */}}
{{- define "roost.probes" -}}
startupProbe:
  httpGet: {path: /healthz, port: http, scheme: HTTPS}
  periodSeconds: 2
  failureThreshold: 150
# A lost majority must not restart the pods.
livenessProbe:
  httpGet: {path: /healthz, port: http, scheme: HTTPS}
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  httpGet: {path: {{ quote . }}, port: http, scheme: HTTPS}
  periodSeconds: 2
  timeoutSeconds: 6
lifecycle:
  # The Services send new clients for a moment after the pod's deletion.
  preStop:
    exec:
      command: [sleep, "5"]
{{- end }}

{{- define "roost.caVolume" -}}
- name: ca
  secret:
    secretName: {{ include "roost.caSecret" . }}
    defaultMode: 0440
    items:
      - {key: tls.crt, path: ca.pem}
      - {key: tls.key, path: ca.key}
{{- end }}

{{- define "roost.hook" -}}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{- define "roost.hookResources" -}}
resources:
  requests: {cpu: 10m, memory: 64Mi}
  limits: {memory: 256Mi}
{{- end }}
