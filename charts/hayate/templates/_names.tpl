{{/* Labels of all objects in this chart. Argument: the root context. */}}
{{- define "hayate.labels" -}}
app.kubernetes.io/name: hayate
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Labels that select the operator's pods. */}}
{{- define "hayate.operatorSelector" -}}
app.kubernetes.io/name: hayate
app.kubernetes.io/component: operator
{{- end }}

{{/* Labels that select the workers of all jobs, as the operator sets them. */}}
{{- define "hayate.workerSelector" -}}
app.kubernetes.io/name: hayate
app.kubernetes.io/component: worker
{{- end }}

{{/* Full reference of a Hayate image. Argument: list of the root context and the image name. */}}
{{- define "hayate.image" -}}
{{- $root := index . 0 }}
{{- $root.Values.images.registry }}/{{ index . 1 }}:{{ $root.Values.images.tag | default $root.Chart.AppVersion }}
{{- end }}

{{/* Security context of a container, as the restricted pod security standard requires. */}}
{{- define "hayate.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* Security context of a pod, as the restricted pod security standard requires. */}}
{{- define "hayate.podSecurity" -}}
runAsNonRoot: true
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{/* "true" if a Prometheus Operator resource should be created. Argument: list of the root context and the kind. */}}
{{- define "hayate.monitoringHas" -}}
{{- $root := index . 0 }}
{{- $create := $root.Values.monitoring.create }}
{{- $served := $root.Capabilities.APIVersions.Has (printf "monitoring.coreos.com/v1/%s" (index . 1)) }}
{{- if and (ne $root.Values.scope "crd") (or (eq $create "always") (and (eq $create "auto") $served)) }}true{{ end }}
{{- end }}

{{/*
RBAC rules for queueing and gang scheduling. They depend on the scope, because users can grant only permissions that
they hold. A namespace administrator has none on Kueue, on cluster-scoped objects or on APIs that are not served.
*/}}
{{- define "hayate.schedulingRules" -}}
{{- $rules := .Files.Get "generated/rules-scheduling.yaml" | fromYaml }}
{{- $forCluster := eq .Values.scope "cluster" }}
{{- if $forCluster }}
{{ concat $rules.kueue $rules.clusterReader | toYaml }}
{{- end }}
{{- if eq .Values.gangScheduler "volcano" }}
{{ $rules.volcano | toYaml }}
{{- else if and (eq .Values.gangScheduler "auto") (or $forCluster (.Capabilities.APIVersions.Has "scheduling.k8s.io/v1alpha2/PodGroup")) }}
{{ $rules.native | toYaml }}
{{- end }}
{{- end }}
