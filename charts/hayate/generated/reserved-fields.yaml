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
userVariables:
  - HAYATE_ENGINE
  - HAYATE_DEVICE
  - HAYATE_SHARE_GPU
  - HAYATE_EXPERT_KERNELS
  - HAYATE_LOADER_THREADS
  - HAYATE_XLA_PLUGIN
  - HAYATE_NCCL_LIBRARY
  - HAYATE_GPU_MEMORY_LIMIT_MIB
  - HAYATE_TOKEN_CACHE
  - HAYATE_LINK_TARGETS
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
