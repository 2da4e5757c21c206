/** The RBAC verbs that the operator needs on one resource. The Helm chart's roles are generated from this data. */
export interface Permission {
  group: string;
  /** Plural resource name, optionally with a subresource: `trainingjobs/status`. */
  resource: string;
  verbs: readonly string[];
  /**
   * Where the permission is needed:
   * - `jobs`: in every namespace that the operator watches.
   * - `lease`: in the namespace of the leader election Lease.
   * - `cluster`: in the whole cluster. Cluster-wide permissions are optional.
   */
  scope: 'jobs' | 'lease' | 'cluster';
  purpose: string;
}

/** The minimum permissions of the operator. A test compares this list with the operator's actual requests. */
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
];

const inKueue = { group: 'kueue.x-k8s.io', scope: 'jobs' } as const;
const readOnly = { verbs: ['list', 'watch'], scope: 'cluster' } as const;

/** Optional permissions for queueing and gang scheduling, by feature. The operator can start without them. */
export const schedulingPermissions = {
  kueue: [
    {
      ...inKueue,
      resource: 'workloads',
      verbs: ['list', 'watch', 'create', 'patch', 'delete'],
      purpose: 'queue a job with Kueue',
    },
    { ...inKueue, resource: 'workloads/status', verbs: ['patch'], purpose: 'report readiness and release quota' },
    { ...inKueue, resource: 'localqueues', verbs: ['list', 'watch'], purpose: 'find the queue of a job' },
    {
      group: '',
      resource: 'pods',
      verbs: ['patch'],
      scope: 'jobs',
      purpose: "remove Kueue's scheduling gates, and keep an evicted job's outcome with a finalizer",
    },
  ],
  clusterReader: [
    { ...inKueue, ...readOnly, resource: 'resourceflavors', purpose: 'run workers on the nodes that Kueue assigned' },
    { ...inKueue, ...readOnly, resource: 'workloadpriorityclasses', purpose: 'set the priority of a Workload' },
    { group: 'scheduling.k8s.io', ...readOnly, resource: 'priorityclasses', purpose: 'set the priority of a Workload' },
    {
      group: '',
      ...readOnly,
      resource: 'nodes',
      purpose: 'notice lost nodes, and tell whether two jobs compete for the same nodes',
    },
    { group: '', ...readOnly, resource: 'persistentvolumes', purpose: 'tell whether a volume was lost with its nodes' },
  ],
  native: [
    {
      group: 'scheduling.k8s.io',
      resource: 'podgroups',
      verbs: ['list', 'watch', 'create'],
      scope: 'jobs',
      purpose: 'native gang scheduling; only with gangScheduler=auto',
    },
  ],
  volcano: [
    {
      group: 'scheduling.volcano.sh',
      resource: 'podgroups',
      verbs: ['list', 'watch', 'create'],
      scope: 'jobs',
      purpose: 'gang scheduling by Volcano; only with gangScheduler=volcano',
    },
  ],
} satisfies Record<string, Permission[]>;
