{{- if ne .Values.scope "crd" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hayate-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
spec:
  replicas: {{ .Values.operator.replicas }}
  selector:
    matchLabels:
      {{- include "hayate.operatorSelector" . | nindent 6 }}
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  template:
    metadata:
      labels:
        {{- with .Values.operator.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- include "hayate.labels" . | nindent 8 }}
        app.kubernetes.io/component: operator
      {{- with .Values.operator.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: hayate-operator
      enableServiceLinks: false
      securityContext:
        {{- include "hayate.podSecurity" . | nindent 8 }}
      {{- with .Values.images.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . }}
        {{- end }}
      {{- end }}
      {{- with .Values.operator.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.operator.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "hayate.operatorSelector" . | nindent 14 }}
      containers:
        - name: operator
          image: {{ include "hayate.image" (list . "hayate-operator") }}
          imagePullPolicy: {{ .Values.images.pullPolicy }}
          args:
            - --worker-image={{ include "hayate.image" (list . "hayate-worker") }}
            - --gpu-worker-image={{ include "hayate.image" (list . "hayate-worker-gpu") }}
            - --service-account={{ .Release.Namespace }}/hayate-operator
            - --gang-scheduler={{ .Values.gangScheduler }}
            {{- with .Values.jobDefaults }}
            - {{ printf "--job-defaults=%s" (toJson .) | quote }}
            {{- end }}
            - --leader-election
            - --lease-name=hayate-operator
            - --lease-namespace={{ .Release.Namespace }}
            - --log-level={{ .Values.operator.logLevel }}
            {{- if eq .Values.scope "namespace" }}
            - --namespace={{ .Release.Namespace }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: NODE_OPTIONS
              # V8 would otherwise size the young generation by the available memory, and keep it while idle.
              value: --max-old-space-size-percentage=75 --max-semi-space-size=8
          ports:
            - name: metrics
              containerPort: 8080
          startupProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            timeoutSeconds: 5
          resources:
            {{- toYaml .Values.operator.resources | nindent 12 }}
          securityContext:
            {{- include "hayate.containerSecurity" . | nindent 12 }}
{{- if gt (int .Values.operator.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: hayate-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "hayate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "hayate.operatorSelector" . | nindent 6 }}
{{- end }}
{{- end }}
