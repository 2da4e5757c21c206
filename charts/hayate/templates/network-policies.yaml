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
{{- end }}
