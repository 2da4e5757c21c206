{{- if ne .Values.scope "crd" }}
apiVersion: v1
kind: Pod
metadata:
  name: hayate-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    {{- /* With hook-succeeded, Helm 3 deletes the pod before `helm test --logs` reads its logs, and then fails. */}}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  enableServiceLinks: false
  securityContext:
    {{- include "hayate.podSecurity" . | nindent 4 }}
  {{- with .Values.images.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ . }}
    {{- end }}
  {{- end }}
  containers:
    - name: test
      image: {{ include "hayate.image" (list . "hayate-operator") }}
      imagePullPolicy: {{ .Values.images.pullPolicy }}
      command: [node, --input-type=module, --eval]
      args:
        - |
          {{- .Files.Get "check-installation.mjs" | nindent 10 }}
      env:
        - name: OPERATOR
          value: http://hayate-operator.{{ .Release.Namespace }}.svc:8080
        - name: NODE_EXTRA_CA_CERTS
          value: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
      securityContext:
        {{- include "hayate.containerSecurity" . | nindent 8 }}
{{- end }}
