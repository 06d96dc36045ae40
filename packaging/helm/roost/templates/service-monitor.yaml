{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "roost.name" . }}
  labels:
    {{- include "roost.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "roost.selector" (list . "metrics") | nindent 6 }}
  endpoints:
    - port: http
      scheme: https
      # No certificate names a pod's address.
      tlsConfig: {insecureSkipVerify: true}
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ include "roost.tokenSecret" . }}, key: metrics}
{{- end }}
