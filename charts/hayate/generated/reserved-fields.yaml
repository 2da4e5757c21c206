# Generated from crds/workers.ts by `npm run generate`. Do not edit.
labels:
  - app.kubernetes.io/name
  - app.kubernetes.io/instance
  - app.kubernetes.io/component
  - app.kubernetes.io/managed-by
  - hayate.dev/job
  - hayate.dev/attempt
  - hayate.dev/worker-index
variablePrefix: HAYATE_
ports:
  - control
  - metrics
pod:
  hostname: []
  subdomain: []
  restartPolicy:
    - Never
worker:
  readinessProbe: []
  terminationMessagePath:
    - /dev/termination-log
