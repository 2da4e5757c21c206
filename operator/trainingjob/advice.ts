/** Advice for known Kubernetes messages about pods that cannot start or were evicted. */
const known: readonly (readonly [RegExp, string])[] = [
  [
    /low on resource: (ephemeral-storage|inodes)/,
    'set resources.requests.ephemeral-storage in workers.template to what the pod writes (see hayate plan), or put HF_HOME and the checkpoints on a volume',
  ],
  [/low on resource: memory/, 'raise resources.requests.memory in workers.template (see hayate plan)'],
  [
    /ephemeral (local )?storage (limit|usage)|Usage of EmptyDir/,
    'raise that limit in workers.template (see hayate plan), or put HF_HOME and the checkpoints on a volume',
  ],
  [/exceeded quota/, 'the job is waiting for quota: stop other workloads, or raise the quota'],
  [
    /failed quota: .* must specify/,
    "the namespace's quota requires these resources: set them in resources of each container in workers.template",
  ],
  [/no PriorityClass with name/, 'correct priorityClassName in workers.template: kubectl get priorityclass'],
  [
    /violates PodSecurity/,
    'remove these settings from workers.template, or run the job in a namespace that allows them (label pod-security.kubernetes.io/enforce)',
  ],
  [
    /security context constraint.*fsGroup/s,
    "set securityContext.fsGroup in workers.template to the first number of the namespace's annotation openshift.io/sa.scc.supplemental-groups",
  ],
  [
    /has runAsNonRoot and image/,
    'set securityContext.runAsUser in workers.template to a user other than 0, or runAsNonRoot: false if the namespace allows root',
  ],
  [/serviceaccount "[^"]*" not found/, 'create the service account, or correct serviceAccountName in workers.template'],
  [/RuntimeClass "[^"]*" not found/, 'correct runtimeClassName in workers.template: kubectl get runtimeclass'],
  [
    /unbound immediate PersistentVolumeClaims|available persistent volumes to bind/,
    'a PersistentVolumeClaim is unbound: give it a storageClassName that exists, or make a storage class the default (kubectl get pvc,storageclass)',
  ],
  [/persistentvolumeclaim "[^"]*" not found/, 'create the claim, or correct its name'],
  [
    /Insufficient \S*(?:gpu|mig-)/,
    'no node has enough free GPUs: wait for other jobs, add nodes, or check that the device plugin runs (kubectl describe nodes)',
  ],
  [
    /non-empty scheduling gates/,
    'a queue has not released the pod yet; for Kueue, see kubectl describe workloads.kueue.x-k8s.io',
  ],
  [/failed calling webhook/, 'the job continues once the webhook responds: ask the administrator to restore it'],
  [/free ports/, 'jobs that share the host network of a node need different values of communication.port'],
  [/untolerated taint/, 'add a toleration for the taint to workers.template, if the job may run there'],
  [/node affinity\/selector/, 'correct nodeSelector or affinity in workers.template, or label the nodes'],
];

/** Appends advice to a Kubernetes message, if any applies. */
export function withAdvice(message: string): string {
  const advice = known.find(([words]) => words.test(message))?.[1];
  return advice === undefined ? message : `${message.replace(/[.\s]+$/, '')}; ${advice}`;
}
