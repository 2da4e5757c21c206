# Generated from docs/guides/runbook.md by `npm run generate`. Do not edit.
HayateJobFailed: |-
  **Meaning.** The job ended without a trained model, and will not restart.

  **Mitigation.** Read the `Failed` condition with `kubectl -n NAMESPACE describe tj NAME`. Fix the cause, and apply the
  job under a new name with `checkpoint.resumeFrom: NAME`. If you changed the program, also set
  `checkpoint.acceptChangedProgram: true`. If the job failed before its first checkpoint, or its checkpoints were not on
  persistent storage, omit `checkpoint.resumeFrom`. The new job would otherwise fail with `NothingToResume`.

  - `MaxRestartsReached`: see HayateJobRestartingFrequently.
  - `NoVolume`: the job has no storage for its model.
  - `FailurePolicy`: the message names the rule that failed the job.
  - `DependencyFailed`: a job that it depends on has failed.
  - `DeadlineExceeded`: raise the `activeDeadlineSeconds` that the message names.
HayateJobStalled: |-
  **Meaning.** All workers are running, but none has completed a step or a micro-batch for 15 minutes, or for three times
  `status.progress.passSeconds` if that is longer. This is unusual: if the network or the data stalls, the job restarts
  within `communication.timeoutSeconds`, which is 120 s by default, or within those three passes.

  **Mitigation.** Check whether the job has a much longer timeout, and read the workers' logs to see what they are doing.
  If the workers wait for their data, restore access to the data. If the job does not continue, suspend and resume it. A
  suspension loses all progress unless the condition `CheckpointsPersistent` is true. If the condition `Accepted` is
  false, the job cannot resume until you correct its spec.

  ```
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":true}}'
  kubectl -n NAMESPACE wait --for=condition=Suspended tj/NAME
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":false}}'
  ```
HayateJobCannotRestart: |-
  **Meaning.** The job has trained before, but has now been waiting for more than 30 minutes. It has spent at least 25 of
  the last 60 minutes in the phase `Restarting`, `Starting` or `Pending`. Usually a node, quota, a volume or the image is
  missing. `Pending` means that the operator refuses the job's spec.

  **Mitigation.** Ask the job what it waits for, and look up the value of `WAITING` in
  the runbook's table of waits. The job continues by itself when the cause is gone.

  ```
  kubectl -n NAMESPACE get tj NAME -o wide
  kubectl -n NAMESPACE describe tj NAME
  ```

  A refused job cannot restart or finish until you correct its spec. The
  condition `Accepted` says what to correct. Until then, the job's remaining pods keep their GPUs, and its deadline is not
  enforced. Its workers may still be training: for example, a job that was refused during a restart stays `Pending` even
  while it trains. Read the workers' logs before you stop them.

  In Kueue, a job whose pods are unschedulable alternates between `Restarting` and `Queued`. If you find the job in
  `Queued`, look in its events for the reason why its last attempt ended.

  A long wait for Volcano or for a ResourceQuota also raises the alert, because such a job is not in the phase `Queued`.
  So can a restart in which the workers need more than 25 minutes to download, load and compile. If you expect such a
  wait, silence the alert for the job.

  Only the operator's leader serves the metrics of jobs. The alert therefore resolves while
  the operator has no leader, although the job still cannot restart.

  **What raises no alert.** A suspended job raises none. The four cases below raise no alert either, unless the job fails
  or restarts often. If your team wants an alert for a case, put its query into a rule of your own.

  _A new job that has never trained._ This includes a later stage, a job with `checkpoint.resumeFrom`, and a job that was
  refused before the operator read its first step. The query finds such jobs after 30 minutes, including their time in a
  queue, but not their wait for `spec.dependsOn`:

  ```promql
  max by (namespace, job_name) (hayate_job_waiting_seconds) > 1800
    unless on (namespace, job_name) hayate_job_step > 0
  ```

  _A trained job that stays in `Queued`, or waits there for most of each hour._ The query finds the waiting jobs that have
  spent more than 30 of the last 60 minutes in that phase:

  ```promql
  sum_over_time((max by (namespace, job_name) (hayate_job_phase{phase="Queued"}))[1h:1m]) > 30
    and on (namespace, job_name) hayate_job_step > 0
    and on (namespace, job_name) hayate_job_waiting_seconds > 0
  ```

  _An elastic job that has shrunk._ The query compares a job's workers with its maximum of the last day. It therefore
  finds the job for only one day, unless you lengthen the range `[1d]`. The query misses a job that started with fewer
  workers, and also finds a job that you have made smaller yourself:

  ```promql
  max by (namespace, job_name) (hayate_job_workers)
    < max by (namespace, job_name) (max_over_time(hayate_job_workers[1d]))
    and on (namespace, job_name) hayate_job_phase{phase="Running"} == 1
  ```

  _A job that hangs after its last step, or loses its progress about twice an hour._ `HayateJobStalled` ignores the final
  validation and the export. A job can also restart too seldom for `HayateJobRestartingFrequently`, and lose all new steps
  each time. The query finds the trained jobs whose step is no higher than an hour ago. It also finds a job whose export
  takes that long, and a refused job that still trains, because the step of a refused job is not updated:

  ```promql
  (max by (namespace, job_name) (hayate_job_step) > 0)
    <= max by (namespace, job_name) (hayate_job_step offset 1h)
    unless on (namespace, job_name) max_over_time(hayate_job_phase{phase=~"Queued|Suspended|Succeeded|Failed"}[1h]) == 1
  ```
HayateCheckpointOverdue: |-
  **Meaning.** The job cannot save its progress. Either S3 does not answer, or a checkpoint has failed or is late. By
  default, a checkpoint is late if writing it takes more than 30 s plus 0.6 s for each million parameters. For a billion
  parameters, that is 10.5 minutes. The 30 s are a quarter of `checkpoint.timeoutSeconds` if you set that field. A timeout
  of 600 s thus allows 150 s, plus the time for the parameters. The alert and the condition `CheckpointOverdue` say how
  many steps are unsaved. Until a job with `checkpoint.resumeFrom` has saved a checkpoint of its own, that number includes
  the steps of the earlier job.

  **Mitigation.** Do not delete the pods, because they hold the unsaved steps. The job trains on, and loses no step if the
  storage recovers within `checkpoint.timeoutSeconds`. If that field is unset, the job waits 120 s for a volume, and waits
  for S3 without a limit. If the storage is only slow, raise the timeout.

  If the condition names a node, only that node has lost S3. After five minutes, the operator replaces the node's worker.
  The worker stays, however, if the operator can see that no other node has room for it, and the job cannot shrink. If the
  node does not recover, add a node or drain the broken one. If the job is sharded, try to repair the node first. No other
  node then has a copy of this worker's state, so replacing the worker loses the unsaved steps.

  If the condition names no node, look for the error in the log of worker 0:

  - `no response`: check the volume's server and mount, or the S3 endpoint.
  - `is unavailable`: check the S3 service, and any NetworkPolicy that restricts egress.
  - `HTTP 403`: renew the credentials, or grant the permissions.
  - `the disk is full`: enlarge the volume, or lower `checkpoint.keep`.
HayateJobRestartingFrequently: |-
  **Meaning.** The job restarted at least three times within an hour. Its status lists the last ten failures.
  Not all of them count toward `maxRestarts`.

  ```
  kubectl -n NAMESPACE get tj NAME -o jsonpath='{range .status.failures[*]}{.time} rank {.rank} on {.node}: {.class}: {.message}{"\n"}{end}'
  ```

  **Mitigation.** This depends on the class of the failures:

  - `killed`, `outOfMemory`: raise the container's memory limit, or lower `memory.budget` or the batch size.
    If a GPU that ran out of memory has room beside the pool, raise
    `memory.headroom`. If the reason is `Crashed`, report the stack trace in the
    message as a bug; `c++filt` decodes its names.
  - `deviceFailed`, or always the same node: cordon the node and have it checked. This job keeps its new pods off the
    node, but other jobs may still be scheduled there.
  - `unknown`, `podFailed`: read the failure's `reason`, `container` and `logTail`.
  - `evicted`, `podDeleted`: if the pods were preempted, raise the job's priority. If their nodes are being drained, wait
    until the drain is over. If a node ran low on disk or memory, raise the worker's request for that resource.
  - `unschedulable`: the node that Kueue assigned has lost a GPU, or runs pods that Kueue does not know.
  - `nodeUnfit`: the node cannot start a pod or reach S3, although the job's other nodes can. Have the node checked.
  - `stuck`: a worker could not start or reach a service, so the operator recreated its pod. Check the service, and then
    the node in `suspectedNode`.
  - `credentials`: the Secret with the workers' TLS certificate was damaged or replaced. The operator creates a new one.
    Check who can write Secrets in the namespace.
  - `networkFailed`: check the links and switch ports of the adapters or addresses in the message.
  - `allReduceTimeout`, `peerLost`: the network is slow or blocked, possibly by a NetworkPolicy. If the message says that
    a rank stopped sending heartbeats, consider raising `communication.heartbeatTimeoutSeconds`.
  - `dataUnavailable`: check the data's server or volume. If it is only slow, raise `communication.timeoutSeconds`, or
    `limits.startupSeconds` for the first batch.
  - `dataFailed`: the program's `data` threw. The message has the error and its line.
  - `startupTimeout`: the workers' logs show what they are waiting for.
  - `storage`: the checkpoint volume is full, read-only or unresponsive, or S3 is unreachable.
HayateJobCommunicationBound: |-
  **Meaning.** The job's GPUs or CPUs spend more than a third of each step waiting for other ranks. That wait is called
  _exposed communication_.

  **Mitigation.** Look at the `Straggler` condition, or at "Exposed communication by rank" on the job dashboard.

  - A rank that waits much less than the others is a straggler. Check its log for data loading stalls, and its node for
    other load.
  - If all ranks wait equally, the network is too slow. Use fewer workers or a larger `training.globalBatchSize`, or
    colocate the workers.
HayateMemoryAbovePlan: |-
  **Meaning.** A worker used more memory than planned, and may run out of memory.

  **Mitigation.** Open "Memory by rank" on the job dashboard. It shows three values: `predicted`
  is the peak of the plan, `measured` is the peak size of all tensors, and `device` is what the GPU's allocator reports.

  - If `measured` exceeds `predicted`, the plan is wrong. Report this bug with the job's manifest.
  - If only `device` exceeds `predicted`, XLA's allocator needs more than usual for padding, fragmentation or the
    workspaces of libraries. If `device` is also close to `hayate_device_memory_limit_bytes`, raise
    `memory.headroom`, which is what a rank reserves beyond its plan. If the GPU
    has no room for that, lower `memory.budget`.
HayateNoLeader: |-
  **Meaning.** The operator has no leader, or Prometheus cannot reach it. Running jobs continue, but no job starts or
  restarts. If the alert has the label `namespace`, use that namespace in these commands:

  ```
  kubectl -n hayate-system get pods,lease
  kubectl -n hayate-system logs -l app.kubernetes.io/component=operator --prefix --tail=50
  ```

  **Mitigation.**

  - If no pod exists, describe the ReplicaSet. An exceeded quota is a common cause.
  - If pods crash or are not ready, read their logs. `helm upgrade` restores missing RBAC permissions.
  - If the logs say that a request timed out although the API server answers reads, look for a silent admission webhook
    that matches Leases or access reviews.
  - If pods are ready and the Lease has a holder, Prometheus is not scraping the operator.
