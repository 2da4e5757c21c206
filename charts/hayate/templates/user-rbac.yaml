{{- /* These roles are aggregated into the built-in view, edit and admin ClusterRoles. */}}
{{- if ne .Values.scope "namespace" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: hayate-view
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [hayate.dev]
    resources: [trainingjobs, trainingjobs/status, trainingjobs/scale]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: hayate-edit
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [hayate.dev]
    resources: [trainingjobs, trainingjobs/scale]
    verbs: [create, update, patch, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: hayate-admin
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  # RBAC lets users grant only permissions that they hold. Installing a namespaced operator requires the following.
  - apiGroups: [hayate.dev]
    resources: [trainingjobs/status]
    verbs: [patch]
  - apiGroups: [hayate.dev]
    resources: [trainingjobs/finalizers]
    verbs: [update]
{{- end }}
{{- /* ClusterRoles for an operator with scope=namespace. Only a cluster administrator can bind them. */}}
{{- if ne .Values.scope "namespace" }}
{{- $rules := .Files.Get "generated/rules-scheduling.yaml" | fromYaml }}
{{- range $name, $granted := dict "hayate-kueue" $rules.kueue "hayate-cluster-reader" $rules.clusterReader }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "hayate.labels" $ | nindent 4 }}
rules:
  {{- toYaml $granted | nindent 2 }}
{{- end }}
{{- end }}
