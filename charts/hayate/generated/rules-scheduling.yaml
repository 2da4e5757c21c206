# Generated from operator/permissions.ts by `npm run generate`. Do not edit.
kueue:
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - workloads
    verbs:
      - list
      - watch
      - create
      - patch
      - delete
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - workloads/status
    verbs:
      - patch
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - localqueues
    verbs:
      - list
      - watch
  - apiGroups:
      - ""
    resources:
      - pods
    verbs:
      - patch
clusterReader:
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - resourceflavors
    verbs:
      - list
      - watch
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - workloadpriorityclasses
    verbs:
      - list
      - watch
  - apiGroups:
      - scheduling.k8s.io
    resources:
      - priorityclasses
    verbs:
      - list
      - watch
  - apiGroups:
      - ""
    resources:
      - nodes
    verbs:
      - list
      - watch
  - apiGroups:
      - ""
    resources:
      - persistentvolumes
    verbs:
      - list
      - watch
native:
  - apiGroups:
      - scheduling.k8s.io
    resources:
      - podgroups
    verbs:
      - list
      - watch
      - create
volcano:
  - apiGroups:
      - scheduling.volcano.sh
    resources:
      - podgroups
    verbs:
      - list
      - watch
      - create
