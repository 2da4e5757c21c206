{{- $labels := merge (dict) .Values.monitoring.labels (include "hayate.labels" . | fromYaml) }}
{{- if ne .Values.scope "crd" }}
apiVersion: v1
kind: Service
metadata:
  name: hayate-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  clusterIP: None
  selector:
    {{- include "hayate.operatorSelector" . | nindent 4 }}
  ports:
    - name: metrics
      port: 8080
      targetPort: metrics
{{- end }}
{{- if include "hayate.monitoringHas" (list . "ServiceMonitor") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: hayate-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "hayate.operatorSelector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: 15s
      # Job metrics carry the job's namespace, not the operator's.
      honorLabels: true
{{- end }}
{{- if include "hayate.monitoringHas" (list . "PodMonitor") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: hayate-workers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- if eq .Values.scope "cluster" }}
  namespaceSelector:
    any: true
  {{- end }}
  selector:
    matchLabels:
      {{- include "hayate.workerSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      honorLabels: true
{{- end }}
{{- if include "hayate.monitoringHas" (list . "PrometheusRule") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: hayate
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- $alerts := .Files.Get "alerts.yaml" | fromYaml }}
  {{- $sections := .Files.Get "generated/runbook.yaml" | fromYaml }}
  {{- range $alerts.groups }}
  {{- range .rules }}
  {{- /* Without a selector, the leader of any other release in the same Prometheus would hide a missing operator. */}}
  {{- if eq .alert "HayateNoLeader" }}
  {{- $_ := set . "expr" (replace "hayate_leader" (printf "hayate_leader{namespace=%q}" $.Release.Namespace) .expr) }}
  {{- end }}
  {{- if $.Values.monitoring.runbookUrl }}
  {{- $_ := set .annotations "runbook_url" (printf "%s#%s" $.Values.monitoring.runbookUrl (lower .alert)) }}
  {{- else }}
  {{- $_ := set .annotations "runbook" (get $sections .alert) }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
