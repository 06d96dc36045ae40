{{/* Refuses values that the schema cannot judge. */}}
{{- $values := .Values -}}

{{- if not $values.image.repository -}}
  {{- fail "image.repository is required: build the image from the Containerfile, and push it to your registry" -}}
{{- end -}}
{{- if eq (int $values.replicas) 2 -}}
  {{- fail "replicas: two nodes stop when either does; write 1, or 3 and more" -}}
{{- end -}}
{{- if and (gt (int $values.replicas) 1) (not $values.mail.existingClaim) (ne $values.mail.accessMode "ReadWriteMany") -}}
  {{- fail "mail.accessMode: all nodes mount the mail volume, so it must be ReadWriteMany" -}}
{{- end -}}
{{- if not (or $values.users.secret $values.users.database) -}}
  {{- fail "users.secret or users.database is required" -}}
{{- end -}}
{{- if and $values.users.database (not $values.users.database.driver) -}}
  {{- fail "users.database needs a driver, such as sql or ldap" -}}
{{- end -}}
{{- if and (or (has "submission" $values.protocols) (has "submissions" $values.protocols)) (not (dig "relay" "to" "" $values.config)) -}}
  {{- fail "protocols: submission needs an MTA in config.relay.to" -}}
{{- end -}}
{{- if and $values.backup.existingClaim (eq $values.backup.existingClaim $values.mail.existingClaim) -}}
  {{- fail "backup.existingClaim: backups need a volume other than that of the mail" -}}
{{- end -}}
{{- /* A rolling update of pods that start in parallel does not wait for those with lower numbers. */ -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "roost.name" .) -}}
{{- $present := int (dig "spec" "replicas" 0 $running) -}}
{{- $ready := int (dig "status" "readyReplicas" 0 $running) -}}
{{- if and (gt $ready 0) (lt $ready $present) (not $values.maintenance) (not $values.upgradeUnready) -}}
  {{- fail (printf "only %d of %d nodes are ready, so an upgrade could cost the majority: repair that first, or set upgradeUnready=true" $ready $present) -}}
{{- end -}}
{{- if hasKey $values.files "roost.toml" -}}
  {{- fail "files: the chart writes roost.toml; put its keys into config" -}}
{{- end -}}

{{- range $values.secrets -}}
  {{- if or (has . (list "ca" "tokens" "users" "tls")) (regexMatch "^site-[0-9]+$" .) -}}
    {{- fail (printf "secrets: the chart uses /secrets/%s itself; give the Secret another name" .) -}}
  {{- end -}}
{{- end -}}

{{- range $values.peerSites -}}
  {{- if or (eq .name $values.site.name) (eq (int .slot) (int $values.site.slot)) -}}
    {{- fail (printf "peerSites: site %s needs a name and a slot other than those in `site`" .name) -}}
  {{- end -}}
{{- end -}}

{{- $chartsKeys := dict
  "node" (list "id" "role" "name" "state_dir" "admin_socket")
  "mail" (list "root")
  "listen" (list "admin_http" "peer")
  "metrics" (list "token")
  "api" (list "tls")
  "cluster" (list "site" "member" "joined")
  "replication" (list "slot" "site") -}}
{{- range $place, $config := dict "config" $values.config "edges.config" $values.edges.config -}}
  {{- range $section, $keys := $chartsKeys -}}
    {{- range $keys -}}
      {{- if hasKey (get $config $section | default dict) . -}}
        {{- fail (printf "%s.%s.%s: the chart sets this key; see its values.yaml" $place $section .) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
