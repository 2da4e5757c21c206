# Generated from operator/permissions.ts by `npm run generate`. Do not edit.
kueue.x-k8s.io/v1beta2:
  - apiGroups:
      - kueue.x-k8s.io
    resources:
      - localqueues
    verbs:
      - list
      - watch
scheduling.k8s.io/v1alpha2:
  - apiGroups:
      - scheduling.k8s.io
    resources:
      - podgroups
    verbs:
      - list
      - watch
      - create
scheduling.volcano.sh/v1beta1:
  - apiGroups:
      - scheduling.volcano.sh
    resources:
      - podgroups
    verbs:
      - list
      - watch
      - create
