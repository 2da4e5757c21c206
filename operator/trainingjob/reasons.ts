import type { WarningReason } from '@hayate/crds/warnings.ts';

/**
 * The reasons of conditions, apart from the workers' warnings, by topic, with their remedies.
 * `npm run generate` lists them in docs/reference/reasons.md, from where their links start.
 */
export const conditionReasons = {
  Lifecycle: [
    {
      reasons: ['Valid', 'AllWorkersReady', 'Running', 'AllWorkersSucceeded', 'Succeeded'],
      remedy: 'No action is needed.',
    },
    {
      reasons: ['Invalid'],
      remedy:
        'Correct the fields that the message names, and apply the job again. To change `workers` or `training`, ' +
        'first delete the job, or [suspend it](../guides/jobs.md#change-a-running-job). The message may instead ' +
        'name a [size limit](../guides/security.md#size-limits). Until then, ' +
        '[no pod is replaced](../guides/jobs.md#if-the-operator-refuses-the-change).',
    },
    { reasons: ['Starting', 'Compiling'], remedy: 'If this lasts, read the worker logs.' },
    { reasons: ['Suspended', 'Resumed', 'Scaled'], remedy: '`spec.suspend` or `workers.replicas` was changed.' },
    {
      reasons: ['Resized', 'FullSize'],
      remedy: 'An [elastic job](../guides/spot-nodes.md#elastic-jobs) has changed its size. See `status.elastic`.',
    },
    {
      reasons: ['CredentialsMissing'],
      remedy:
        "Something has removed `status.credentials`, which names the Secret with the workers' TLS certificate. " +
        'All workers restart with a new Secret. Check who can write `trainingjobs/status`.',
    },
    {
      reasons: ['VersionSkew'],
      remedy:
        "The job's image is more than one minor version from the operator. If it is older, all workers move to " +
        "the operator's image. If it is newer, the job waits: see " +
        '[Roll back](../guides/install.md#back-up-and-roll-back).',
    },
    {
      reasons: ['PollRefused'],
      remedy:
        "A worker answers the operator's request for `/status` with 403, so the job has the condition " +
        '`ProgressUnknown`, and `status.progress` may be old. The job still trains. Let any proxy in the pod pass ' +
        'these requests with their query. Otherwise suspend and resume the job, which gives all workers the token ' +
        'in its status.',
    },
    {
      reasons: ['PodTerminating'],
      remedy: 'A pod has exceeded its grace period. Check its node, or the finalizer in the message.',
    },
    {
      reasons: ['Failed'],
      remedy: 'The job will not restart. See [HayateJobFailed](../guides/runbook.md#hayatejobfailed).',
    },
    {
      reasons: ['MaxRestartsReached'],
      remedy: 'Look up the class of each entry of `status.failures` under [Worker failures](#worker-failures).',
    },
    {
      reasons: ['FailurePolicy'],
      remedy: 'The message names the [rule](../guides/jobs.md#handle-failures) that failed the job.',
    },
    { reasons: ['DeadlineExceeded'], remedy: 'Raise the `activeDeadlineSeconds` that the message names.' },
  ],
  Dependencies: [
    {
      reasons: ['DependencyPending', 'DependenciesSucceeded'],
      remedy: 'No action is needed. See [`dependsOn`](../guides/jobs.md#run-jobs-in-order).',
    },
    {
      reasons: ['DependencyNotFound'],
      remedy:
        'Apply the job that the message names. The missing job may also have succeeded and been deleted before ' +
        'you created the waiting job. In that case, delete the waiting job, remove the missing job from its ' +
        '`dependsOn`, and apply it again.',
    },
    {
      reasons: ['DependencyCycle'],
      remedy: 'Delete one of the jobs in the message, and apply it without that dependency.',
    },
    {
      reasons: ['DependencyFailed'],
      remedy:
        'The job never started. Fix the job that failed first. Then delete the failed jobs, and apply them again.',
    },
  ],
  Scheduling: [
    {
      reasons: ['Queued', 'Admitted', 'Preempted', 'WorkloadDeleted'],
      remedy:
        "The message gives [Kueue's](../guides/queues.md#kueue) reason. If the queue is inactive, check its " +
        '`stopPolicy`.',
    },
    { reasons: ['Deactivated'], remedy: "To continue, set the Workload's `spec.active` to `true`." },
    {
      reasons: ['PriorityClassNotFound', 'QueueNotFound'],
      remedy: 'Create what the message names, or suspend the job and correct the name.',
    },
    {
      reasons: ['Waiting'],
      remedy:
        '`status.waiting` says [for what](../guides/runbook.md#2-look-up-what-the-job-waits-for). For a pod, run ' +
        '`kubectl describe pod`.',
    },
    { reasons: ['QuotaExceeded', 'PodsRefused'], remedy: 'Wait for other jobs, or raise the ResourceQuota.' },
    {
      reasons: ['Rejected', 'PodRejected'],
      remedy:
        "The API server rejects one of the job's objects. Correct what the message names. The job retries, and " +
        'fails with `PodRejected` only if the denials have lasted for at least half of `limits.startupSeconds`.',
    },
    {
      reasons: ['GangSchedulerUnavailable'],
      remedy:
        'Install Kueue or Volcano, whichever the message names. The message may instead name roles that the ' +
        'operator lacks, or a ResourceFlavor that you must create.',
    },
    {
      reasons: ['Yielded'],
      remedy: 'If `status.scheduling.yields` keeps growing, check that the job fits into the cluster and the quota.',
    },
    {
      reasons: ['PartiallyScheduled'],
      remedy: 'Add nodes or set `workers.minReplicas`. For a slow autoscaler, raise `limits.startupSeconds`.',
    },
    {
      reasons: ['Unschedulable'],
      remedy:
        'The node that Kueue assigned has lost a GPU, or runs pods that Kueue does not know. Check that node. The ' +
        'job asks Kueue for another.',
    },
    {
      reasons: ['NodeUnfit'],
      remedy:
        'An operation, such as pulling the image or reaching S3, fails on one node but works on another. Repair ' +
        'or cordon the node that the message names.',
    },
    {
      reasons: ['Stuck'],
      remedy:
        'A worker could not do what the message names, so the operator recreates its pod. Check that service, and ' +
        'then the node in `suspectedNode`.',
    },
    {
      reasons: ['AvoidedNodesNeeded'],
      remedy:
        'The job has failed on the nodes in `status.avoidedNodes`, but uses them again because it fits nowhere ' +
        'else. Add other nodes. If you would rather have the job wait, cordon the avoided nodes.',
    },
  ],
  'Worker failures': [
    { reasons: ['Configuration'], remedy: 'Correct the setting, parameter or image that the message names.' },
    { reasons: ['Program'], remedy: 'The program threw an error. Reproduce it with `hayate run`.' },
    { reasons: ['NonFinite'], remedy: 'See [My loss is NaN](../guides/runbook.md#my-loss-is-nan).' },
    {
      reasons: ['SmallerPlan', 'NotLowered'],
      remedy: 'See [If a GPU runs out of memory](../guides/memory.md#if-a-gpu-runs-out-of-memory).',
    },
    {
      reasons: ['EngineMissing'],
      remedy:
        "Use the GPU image for GPU jobs, and check the node's driver. If the job has trained before, check the " +
        "GPUs of the node in the message, and whether the job's image has changed.",
    },
    { reasons: ['NoSpace'], remedy: 'Enlarge the checkpoint volume, or lower `checkpoint.keep`.' },
    {
      reasons: ['Fenced'],
      remedy: 'A newer attempt has superseded the worker. If this recurs, check whether two operators manage the job.',
    },
    {
      reasons: ['Unresponsive'],
      remedy:
        'The other workers have lost contact with this worker, or cannot connect to it. Check its node and ' +
        'network.',
    },
    {
      reasons: ['NodeUnreachable', 'NodeLost'],
      remedy: "A worker's node has stopped reporting, or is not ready. If it is gone for good, delete the Node.",
    },
    {
      reasons: ['RecoveryFailed'],
      remedy: 'The survivors could not rejoin. If this recurs, set `failurePolicy.restartStrategy: Recreate`.',
    },
    { reasons: ['Terminated'], remedy: "The worker received SIGTERM. The pod's events show why." },
    {
      reasons: ['Done', 'ExitCodeUnknown'],
      remedy:
        'A worker has ended, but the operator did not learn its result. The job restarts. If training had already ' +
        'finished, the next attempt finds the stored result.',
    },
    {
      reasons: ['Killed', 'OutOfMemory'],
      remedy:
        "Raise the container's memory limit, or lower [`memory.budget`](../guides/memory.md) or the batch size. " +
        'If a GPU that ran out of memory has room beside the pool, raise ' +
        '[`memory.headroom`](../guides/memory.md#what-a-rank-takes-of-its-gpu). If the reason is `Crashed`, ' +
        'report the stack trace in the message as a bug; `c++filt` decodes its names.',
    },
    {
      reasons: ['DeviceFailed'],
      remedy:
        'Cordon the node and have it checked. This job keeps its new pods off the node, but other jobs may still ' +
        'be scheduled there.',
    },
    { reasons: ['Unknown', 'PodFailed'], remedy: "Read the failure's `reason`, `container` and `logTail`." },
    {
      reasons: ['Evicted', 'PodDeleted'],
      remedy:
        "If the pods were preempted, raise the job's priority. If their nodes are being drained, wait until the " +
        "drain is over. If a node ran low on disk or memory, raise the worker's request for that resource.",
    },
    {
      reasons: ['Credentials'],
      remedy:
        "The Secret with the workers' TLS certificate was damaged or replaced. The operator creates a new one. " +
        'Check who can write Secrets in the namespace.',
    },
    {
      reasons: ['NetworkFailed'],
      remedy: 'Check the links and switch ports of the adapters or addresses in the message.',
    },
    {
      reasons: ['AllReduceTimeout', 'PeerLost'],
      remedy:
        'The network is slow or blocked, possibly by a NetworkPolicy. If the message says that a rank stopped ' +
        'sending heartbeats, consider raising `communication.heartbeatTimeoutSeconds`.',
    },
    {
      reasons: ['DataUnavailable'],
      remedy:
        "Check the data's server or volume. If it is only slow, raise `communication.timeoutSeconds`, or " +
        '`limits.startupSeconds` for the first batch.',
    },
    { reasons: ['DataFailed'], remedy: "The program's `data` threw. The message has the error and its line." },
    { reasons: ['StartupTimeout'], remedy: "The workers' logs show what they are waiting for." },
    { reasons: ['Storage'], remedy: 'The checkpoint volume is full, read-only or unresponsive, or S3 is unreachable.' },
  ],
  'Checkpoints, weights and stragglers': [
    {
      reasons: ['NoVolume'],
      remedy:
        'Checkpoints would be lost with the pod, so the job fails before it trains. Delete it, and apply it again ' +
        'with [a volume or S3](../guides/jobs.md#store-checkpoints). If its template has an `emptyDir` for them, ' +
        'the job trains, and this is only the reason of `CheckpointsPersistent: False`.',
    },
    {
      reasons: ['NotWritten', 'StorageUnreachable'],
      remedy: 'See [HayateCheckpointOverdue](../guides/runbook.md#hayatecheckpointoverdue).',
    },
    { reasons: ['InitialWeightsMismatch'], remedy: 'Check the layer names and shapes in the message.' },
    {
      reasons: ['SlowData', 'SlowCompute'],
      remedy: 'See [HayateJobCommunicationBound](../guides/runbook.md#hayatejobcommunicationbound).',
    },
    {
      reasons: ['OnVolume', 'InObjectStorage', 'Written', 'Loaded', 'NoStraggler', 'Prepared', 'Resolved'],
      remedy: 'No action is needed.',
    },
  ],
} as const;

type OwnReason = (typeof conditionReasons)[keyof typeof conditionReasons][number]['reasons'][number];
export type ConditionReason = OwnReason | WarningReason;

/** The operator's own reasons for the failure of a worker that left no message. */
export const podFailureReasons = [
  {
    reasons: ['NodeDeleted', 'NodeShutdown', 'NodeRestarted', 'NodeNotReady', 'NodeUnreachable'],
    remedy: "The worker's [node was lost](../concepts/failure-model.md#a-node-dies). The job continues on other nodes.",
  },
  {
    reasons: ['Unreachable'],
    remedy: 'The other workers cannot connect to this one. Check the network and any NetworkPolicy.',
  },
  {
    reasons: ['DNSUnreachable', 'StorageUnreachable'],
    remedy:
      'The worker has not reached the service for a long time. If workers on other nodes can, have the node ' +
      'checked.',
  },
  { reasons: ['ContainerCannotStart'], remedy: 'Correct the image, Secret or ConfigMap that the message names.' },
  {
    reasons: ['Unresponsive'],
    remedy:
      'The other workers have lost contact with this worker, although its pod still runs. Check its node and ' +
      'network.',
  },
  {
    reasons: ['StartupTimeout'],
    remedy: 'The workers made no progress for `limits.startupSeconds`. The message says what they waited for.',
  },
  { reasons: ['Unschedulable'], remedy: 'The node that Kueue assigned cannot take the pod. The job asks for another.' },
  {
    reasons: ['PodDeleted', 'PodFailed'],
    remedy: 'The pod was deleted, or failed without an exit code of its worker. Look at its events.',
  },
  { reasons: ['ExitCodeUnknown'], remedy: 'The pod was gone before the operator had read its exit code.' },
  { reasons: ['DeadlineExceeded'], remedy: 'The pod reached `activeDeadlineSeconds` of `workers.template`.' },
] as const;

/** A reason that is copied from the status of a pod, such as `ImagePullBackOff`. Kubernetes documents these. */
export type KubeletReason = string & { readonly source: 'kubelet' };

export type PodFailureReason = (typeof podFailureReasons)[number]['reasons'][number] | KubeletReason;
