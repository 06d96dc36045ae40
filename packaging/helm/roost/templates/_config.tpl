{{/* The roost.toml of the nodes and of the edges. */}}

{{/* Helm's toToml would write each number of the values as a float. */}}
{{- define "roost.tomlValue" -}}
{{- $parts := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . -}}
    {{- $parts = append $parts (include "roost.tomlPair" (list $key $value)) -}}
  {{- end -}}
  { {{ join ", " $parts }} }
{{- else if kindIs "slice" . -}}
  {{- range . }}{{ $parts = append $parts (include "roost.tomlValue" .) }}{{ end -}}
  [{{ join ", " $parts }}]
{{- else -}}
  {{ toRawJson . }}
{{- end -}}
{{- end }}

{{- define "roost.tomlPair" -}}
{{ ternary (first .) (toRawJson (first .)) (regexMatch "^[A-Za-z0-9_-]+$" (first .)) }} = {{ include "roost.tomlValue" (last .) }}
{{- end }}

{{- define "roost.toml" -}}
{{- range $name, $section := . -}}
{{- $isList := kindIs "slice" $section -}}
{{- range $table := ternary $section (list $section) $isList }}
{{ printf (ternary "[[%s]]" "[%s]" $isList) $name }}
{{- range $key, $value := $table }}
{{ include "roost.tomlPair" (list $key $value) }}
{{- end }}
{{ end -}}
{{- end -}}
{{- end }}

{{/* The keys that nodes and edges have in common, as YAML. */}}
{{- define "roost.commonKeys" -}}
{{- $ports := include "roost.ports" . | fromYaml -}}
listen:
  admin_http: ["{{ .Values.listenAddress }}:1080"]
  {{- range .Values.protocols }}
  {{ . }}: ["{{ $.Values.listenAddress }}:{{ (get $ports .).pod }}"]
  {{- end }}
api:
  tls: true
metrics:
  token: file:/secrets/tokens/metrics
cluster:
  site: {{ .Values.site.name | quote }}
  member:
    {{- range until (int .Values.replicas) }}
    - {id: {{ add1 . }}, peer: "{{ include "roost.host" (list $ .) }}:7001"}
    {{- end }}
{{- if .Values.tls.secret }}
tls:
  certificate: /secrets/tls/tls.crt
  key: /secrets/tls/tls.key
{{- end }}
{{- end }}

{{- define "roost.nodeKeys" -}}
node:
  id: hostname
  sandbox: true
mail:
  root: /srv/mail
listen:
  lmtp: ["{{ .Values.listenAddress }}:1024"]
  peer: "{{ .Values.listenAddress }}:7001"
cluster:
  tls: {ca: /secrets/ca/ca.pem, ca_key: /secrets/ca/ca.key}
replication:
  slot: {{ .Values.site.slot }}
  {{- with .Values.peerSites }}
  site:
    {{- range . }}
    {{- $site := omit . "caSecret" }}
    {{- if .caSecret }}{{ $_ := set $site "ca" (printf "/secrets/site-%d/ca.crt" (int .slot)) }}{{ end }}
    - {{ toJson $site }}
    {{- end }}
  {{- end }}
api:
  tokens:
    - {name: chart, scope: admin, token: "file:/secrets/tokens/admin"}
    {{- range dig "api" "tokens" list .Values.config }}
    - {{ toJson . }}
    {{- end }}
auth:
  passdb:
    {{- if .Values.users.secret }}
    - {driver: passwd-file, path: /secrets/users/users}
    {{- end }}
    {{- with .Values.users.database }}
    - {{ toJson . }}
    {{- end }}
    {{- range dig "auth" "passdb" list .Values.config }}
    - {{ toJson . }}
    {{- end }}
{{- if .Values.backup.existingClaim }}
backup:
  to: /srv/backup
  every: {{ .Values.backup.every | quote }}
{{- end }}
{{- end }}

{{- define "roost.nodeConfig" -}}
{{- $own := mergeOverwrite (include "roost.commonKeys" . | fromYaml) (include "roost.nodeKeys" . | fromYaml) -}}
{{- $joinedLists := dict "api" $own.api "auth" $own.auth | deepCopy -}}
{{- include "roost.toml" (mergeOverwrite $own (deepCopy .Values.config) $joinedLists) | trim -}}
{{- end }}

{{/* Each edge puts its own number in place of the 255. */}}
{{- define "roost.edgeKeys" -}}
node:
  id: 255
  role: edge
cluster:
  tls: {ca: /run/roost/ca.pem, certificate: /run/roost/edge.pem, key: /run/roost/edge.key}
{{- end }}

{{- define "roost.edgeConfig" -}}
{{- $own := mergeOverwrite (include "roost.commonKeys" . | fromYaml) (include "roost.edgeKeys" . | fromYaml) -}}
{{- include "roost.toml" (mergeOverwrite $own (deepCopy .Values.edges.config)) | trim -}}
{{- end }}
