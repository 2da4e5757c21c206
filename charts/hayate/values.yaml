# Generated from charts/values.ts by `npm run generate`. Do not edit: give your own values with --set or --values.

images:
  # Required.
  # Registry that you have pushed hayate-operator, hayate-worker and hayate-worker-gpu to, for example registry.example.com/ml.
  registry: ""
  # Tag of the three images.
  # Empty = the chart's appVersion.
  tag: ""
  # When nodes pull the operator's image.
  pullPolicy: IfNotPresent
  # Names of Secrets in the release's namespace for pulling the operator's image.
  # For workers, set imagePullSecrets in the job's workers.template or in the service account of the job's namespace.
  pullSecrets: []

# What to install.
# cluster: everything, with an operator for all namespaces; needs a cluster administrator.
# namespace: only an operator for the release's own namespace; needs no permissions outside it, but the definition must be installed.
# definition: only the definition of TrainingJob and the permissions to it; needs a cluster administrator.
scope: cluster

crds:
  # Install the definition of TrainingJob, and update it on upgrades.
  enabled: true
  # Keep the definition when the release is uninstalled.
  # If false, uninstalling also deletes all TrainingJobs.
  keep: true

operator:
  # Number of replicas.
  # One runs the jobs, the others stand by.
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
  # auto: only if the cluster has the Prometheus Operator, which defines these kinds.
  create: auto
  # Labels by which your Prometheus selects monitors and rules.
  # For kube-prometheus-stack this is usually release: NAME-OF-ITS-RELEASE.
  labels: {}
  # Namespace where Prometheus runs.
  # Network policies let it read metrics.
  namespace: monitoring

dashboards:
  # Create a ConfigMap for each dashboard, for the sidecar of Grafana's chart.
  enabled: true
  # Namespace for the ConfigMaps.
  # Empty = the release's namespace.
  namespace: ""
  # Labels by which the sidecar finds the ConfigMaps.
  labels:
    grafana_dashboard: "1"
  annotations:
    grafana_folder: Hayate

networkPolicies:
  # Restrict who can connect to the operator and the workers, and what the operator can connect to.
  enabled: false
  # Existing namespaces whose workers are protected, besides the release's own.
  jobNamespaces: []
  # Ports on which the cluster's API server may listen.
  apiServerPorts:
    - 443
    - 6443
    - 8443
    - 16443
