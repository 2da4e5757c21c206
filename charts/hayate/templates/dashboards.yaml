{{- /* Grafana has one dashboard per UID, so only the release that a cluster has once may own them. */}}
{{- if and .Values.dashboards.enabled (ne .Values.scope "namespace") }}
{{- range $file, $_ := .Files.Glob "dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: hayate-dashboard-{{ base $file | trimSuffix ".json" }}
  namespace: {{ $.Values.dashboards.namespace | default $.Release.Namespace }}
  labels:
    {{- include "hayate.labels" $ | nindent 4 }}
    {{- with $.Values.dashboards.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- toYaml $.Values.dashboards.annotations | nindent 4 }}
data:
  hayate-{{ base $file }}: |-
    {{- $.Files.Get $file | nindent 4 }}
{{- end }}
{{- end }}
