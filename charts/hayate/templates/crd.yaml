{{- if and .Values.crds.enabled (ne .Values.scope "namespace") }}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: trainingjobs.hayate.dev
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
  {{- if .Values.crds.keep }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
spec:
  {{- .Files.Get "generated/crd.yaml" | nindent 2 }}
{{- end }}
