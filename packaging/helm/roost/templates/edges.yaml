{{- if .Values.edges.replicas }}
{{- $name := print (include "roost.name" .) "-edge" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "roost.labels" . | nindent 4 }}
data:
  roost.toml: |
    {{- include "roost.edgeConfig" . | nindent 4 }}
---
# A StatefulSet gives each edge a number of its own.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "roost.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.edges.replicas }}
  serviceName: {{ $name }}s
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "roost.selector" (list . "edge") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "roost.selector" (list . "edge") | nindent 8 }}
      annotations:
        checksum/config: {{ include "roost.edgeConfig" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "roost.serverPod" (list . "edge") | nindent 6 }}
      # Only this container sees the CA's key. The edge gets neither that nor the token of the API.
      initContainers:
        - name: certificate
          {{- include "roost.container" . | nindent 10 }}
          {{- include "roost.hookResources" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              cd /run/roost
              rm -f ./*.pem ./*.key
              id=$(expr 1 + "$(uname -n | sed 's/.*-//')")
              roost cluster pki issue /secrets/ca --site={{ .Values.site.name }} --node "$id" --edge --out .
              mv ./*.pem edge.pem
              mv ./*.key edge.key
              cp /secrets/ca/ca.pem .
              sed "s/^id = 255/id = $id/" /etc/roost/roost.toml > roost.toml
          volumeMounts:
            - {name: config, mountPath: /etc/roost, readOnly: true}
            - {name: run, mountPath: /run/roost}
            - {name: ca, mountPath: /secrets/ca, readOnly: true}
      containers:
        - name: roost
          {{- include "roost.container" . | nindent 10 }}
          {{- include "roost.probes" "/readyz" | nindent 10 }}
          env:
            - {name: ROOST_CONFIG, value: /run/roost/roost.toml}
          resources: {{ toJson .Values.edges.resources }}
          ports:
            {{- include "roost.serverPorts" . | nindent 12 }}
          volumeMounts:
            - {name: run, mountPath: /run/roost}
            - {name: tokens, mountPath: /secrets/tokens, readOnly: true}
            {{- if .Values.tls.secret }}
            - {name: tls, mountPath: /secrets/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: run, emptyDir: {}}
        {{- include "roost.caVolume" . | nindent 8 }}
        - name: tokens
          secret:
            secretName: {{ include "roost.tokenSecret" . }}
            defaultMode: 0440
            items: [{key: metrics, path: metrics}]
        {{- with .Values.tls.secret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "roost.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "roost.selector" (list . "edge") | nindent 6 }}
{{- end }}
