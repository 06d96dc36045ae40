{{- range ternary (list "node" "edge") (list "node") (gt (int .Values.edges.replicas) 0) }}
---
# LMTP has no authentication, so only the release's namespace reaches it and the API, unless the values name others.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "roost.name" $ }}-{{ . }}s
  labels:
    {{- include "roost.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "roost.selector" (list $ .) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: peer}
        {{- range $.Values.protocols }}
        - {port: {{ . }}}
        {{- end }}
    - ports: [{port: http}]
      from: {{ toJson (prepend $.Values.allowedFrom.http (dict "podSelector" dict)) }}
    {{- if eq . "node" }}
    - ports: [{port: lmtp}]
      from: {{ toJson ($.Values.allowedFrom.lmtp | default (list (dict "podSelector" dict))) }}
    {{- end }}
{{- end }}
