# Records the requests of the namespace-scoped operator in tenants-suite.ts, and no others.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    users: ["system:serviceaccount:team-a:hayate-operator"]
