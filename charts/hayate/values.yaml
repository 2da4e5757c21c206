# Generated from charts/values.ts by `npm run generate`. Do not edit: override values with --set or --values.

images:
  # Registry of hayate-operator, hayate-worker and hayate-worker-gpu, for example registry.example.com/ml.
  # A released chart defaults to the registry that it was pushed to.
  registry: ""
  # Tag of the three images.
  # Defaults to the chart's appVersion.
  tag: ""
  # Pull policy of the operator image.
  pullPolicy: IfNotPresent
  # Names of Secrets in the release's namespace for pulling the operator's image.
  # For workers, set imagePullSecrets in the job's workers.template or in the service account of the job's
  # namespace.
  pullSecrets: []

# What to install.
# cluster: the CRD and an operator that watches all namespaces; requires a cluster administrator.
# namespace: only an operator for the release namespace; requires no permissions outside it, but the CRD must
# already be installed.
# crd: only the TrainingJob CRD, its RBAC roles and the dashboards; requires a cluster administrator.
scope: cluster

# Which scheduler places all workers of a job, or none.
# auto: kube-scheduler, if the cluster serves native PodGroups.
# volcano: Volcano, which must be installed.
# none: create no PodGroups.
# Jobs select Kueue independently, with scheduling.queueName.
gangScheduler: auto

# Defaults for all jobs: checkpoint, queueName and a pod template.
# A job keeps the defaults that it was created with.
jobDefaults: {}

crds:
  # Install the TrainingJob CRD and update it on upgrades.
  enabled: true
  # Keep the CRD when the release is uninstalled.
  # If false, uninstalling also deletes all TrainingJobs.
  keep: true

operator:
  # Number of operator replicas.
  # The leader reconciles jobs; the others are on standby.
  replicas: 2
  logLevel: info
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
    limits:
      memory: 512Mi
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

monitoring:
  # Whether to create a ServiceMonitor, a PodMonitor and a PrometheusRule.
  # auto: only if the Prometheus Operator CRDs are installed.
  create: auto
  # Labels by which your Prometheus selects monitors and rules.
  # For kube-prometheus-stack this is usually release: NAME-OF-ITS-RELEASE.
  labels: {}
  # URL of the runbook page, to which alerts link in runbook_url.
  # A release from GitHub sets it.
  # If empty, each alert contains its section in the annotation runbook instead.
  runbookUrl: ""
  # Namespace in which Prometheus runs.
  # The network policies allow it to scrape metrics.
  namespace: monitoring

dashboards:
  # Create a ConfigMap for each dashboard, to be loaded by the Grafana sidecar.
  # A release with scope: namespace creates none, because all teams share those of the release with scope: crd.
  enabled: true
  # Namespace for the ConfigMaps.
  # Defaults to the release namespace.
  namespace: ""
  # Labels by which the sidecar finds the ConfigMaps.
  labels:
    grafana_dashboard: "1"
  annotations:
    grafana_folder: Hayate

networkPolicies:
  # Create a NetworkPolicy for the operator's ingress and egress.
  # Each job always gets its own NetworkPolicy.
  enabled: false
  # Ports on which the cluster's API server may listen.
  apiServerPorts:
    - 443
    - 6443
    - 8443
    - 16443
