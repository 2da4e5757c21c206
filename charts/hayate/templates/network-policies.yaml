{{- if and .Values.networkPolicies.enabled (ne .Values.scope "crd") }}
{{- $monitoring := .Values.monitoring.namespace }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: hayate-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "hayate.operatorSelector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # Prometheus and the `helm test` pod.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $monitoring }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: hayate
              app.kubernetes.io/component: test
      ports:
        - port: 8080
  egress:
    # The API server, whose address differs between clusters.
    - ports:
        {{- range .Values.networkPolicies.apiServerPorts }}
        - port: {{ . }}
        {{- end }}
    # DNS, including a node-local cache.
    - ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    # The operator polls rank 0 of each job for progress.
    - to:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              {{- include "hayate.workerSelector" . | nindent 14 }}
      ports:
        - port: 9464
{{- range append .Values.networkPolicies.jobNamespaces .Release.Namespace | uniq }}
---
# Restricts ingress only. Workers can still reach storage, data and DNS.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: hayate-workers
  namespace: {{ . }}
  labels:
    {{- include "hayate.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "hayate.workerSelector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Workers in the same namespace, on all ports: each job configures its own, and NCCL uses ephemeral ports.
    - from:
        - podSelector:
            matchLabels:
              {{- include "hayate.workerSelector" $ | nindent 14 }}
    # The operator reads progress, Prometheus reads metrics.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $.Release.Namespace }}
          podSelector:
            matchLabels:
              {{- include "hayate.operatorSelector" $ | nindent 14 }}
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $monitoring }}
      ports:
        - port: 9464
{{- end }}
{{- end }}
