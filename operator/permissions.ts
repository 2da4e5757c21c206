/** RBAC verbs that the operator needs on one resource. The chart's roles are generated from these. */
export interface Permission {
  /** API group. The core group is ''. */
  group: string;
  /** Plural resource name, optionally with a subresource: `trainingjobs/status`. */
  resource: string;
  verbs: readonly string[];
  /** The rule's resourceNames. If omitted, it applies to all objects. */
  names?: readonly string[];
  /**
   * `jobs`: in every watched namespace. `lease`: in the namespace of the lease. `cluster`: cluster-scoped and optional.
   */
  scope: 'jobs' | 'lease' | 'cluster';
  purpose: string;
}

/** The operator's least-privilege permissions. A test compares them with its actual requests. */
export const permissions: readonly Permission[] = [
  {
    group: 'hayate.dev',
    resource: 'trainingjobs',
    verbs: ['list', 'watch', 'delete'],
    scope: 'jobs',
    purpose: 'reconcile jobs; delete them after ttlSecondsAfterFinished',
  },
  {
    group: 'hayate.dev',
    resource: 'trainingjobs/status',
    verbs: ['patch'],
    scope: 'jobs',
    purpose: 'update job status',
  },
  {
    group: 'hayate.dev',
    resource: 'trainingjobs/finalizers',
    verbs: ['update'],
    scope: 'jobs',
    purpose: 'set blockOwnerDeletion on owned objects; OpenShift enforces this',
  },
  {
    group: '',
    resource: 'pods',
    verbs: ['get', 'list', 'watch', 'create', 'delete'],
    scope: 'jobs',
    purpose: 'start and stop workers',
  },
  {
    group: '',
    resource: 'services',
    verbs: ['get', 'list', 'watch', 'create', 'patch'],
    scope: 'jobs',
    purpose: 'give workers DNS names for the rendezvous',
  },
  { group: '', resource: 'secrets', verbs: ['create'], scope: 'jobs', purpose: 'give each job its own credentials' },
  {
    group: 'networking.k8s.io',
    resource: 'networkpolicies',
    verbs: ['get', 'list', 'watch', 'create', 'patch'],
    scope: 'jobs',
    purpose: "restrict ingress to a job's workers",
  },
  { group: '', resource: 'events', verbs: ['create', 'patch'], scope: 'jobs', purpose: 'record events' },
  {
    group: 'coordination.k8s.io',
    resource: 'leases',
    verbs: ['list'],
    scope: 'jobs',
    purpose: 'detect another release that manages the same jobs',
  },
  {
    group: 'coordination.k8s.io',
    resource: 'leases',
    verbs: ['get', 'create', 'patch'],
    scope: 'lease',
    purpose: 'leader election',
  },
  {
    group: '',
    resource: 'namespaces',
    verbs: ['get'],
    names: ['kube-system'],
    scope: 'cluster',
    purpose: 'use the UID of kube-system as the cluster ID for checkpoints on a shared volume',
  },
];

/** Permissions on APIs that a cluster need not serve, by API version. The operator starts without them. */
export const gangPermissions: Readonly<Record<string, Permission>> = {
  'kueue.x-k8s.io/v1beta2': {
    group: 'kueue.x-k8s.io',
    resource: 'localqueues',
    verbs: ['list', 'watch'],
    scope: 'jobs',
    purpose: 'report an unknown Kueue queue',
  },
  'scheduling.k8s.io/v1alpha2': {
    group: 'scheduling.k8s.io',
    resource: 'podgroups',
    verbs: ['list', 'watch', 'create'],
    scope: 'jobs',
    purpose: 'native gang scheduling; only with gangScheduler=auto',
  },
  'scheduling.volcano.sh/v1beta1': {
    group: 'scheduling.volcano.sh',
    resource: 'podgroups',
    verbs: ['list', 'watch', 'create'],
    scope: 'jobs',
    purpose: 'gang scheduling by Volcano; only with gangScheduler=volcano',
  },
};
