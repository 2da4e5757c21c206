# Generated from operator/permissions.ts by `npm run generate`. Do not edit.
- apiGroups:
    - hayate.dev
  resources:
    - trainingjobs
  verbs:
    - list
    - watch
    - delete
- apiGroups:
    - hayate.dev
  resources:
    - trainingjobs/status
  verbs:
    - patch
- apiGroups:
    - hayate.dev
  resources:
    - trainingjobs/finalizers
  verbs:
    - update
- apiGroups:
    - ""
  resources:
    - pods
  verbs:
    - get
    - list
    - watch
    - create
    - delete
- apiGroups:
    - ""
  resources:
    - services
  verbs:
    - get
    - list
    - watch
    - create
    - patch
- apiGroups:
    - ""
  resources:
    - secrets
  verbs:
    - create
- apiGroups:
    - networking.k8s.io
  resources:
    - networkpolicies
  verbs:
    - get
    - list
    - watch
    - create
    - patch
- apiGroups:
    - ""
  resources:
    - events
  verbs:
    - create
    - patch
- apiGroups:
    - coordination.k8s.io
  resources:
    - leases
  verbs:
    - list
