# Generated from docs/guides/runbook.md by `npm run generate`. Do not edit.
HayateJobFailed: |-
  **Meaning.** The job ended without a trained model, and will not restart.

  **Mitigation.** Read the `Failed` condition with `kubectl -n NAMESPACE describe tj NAME`, and look up its reason in
  docs/reference/reasons.md. Fix the cause, and apply the job under a new name with
  `checkpoint.resumeFrom: NAME`. If you changed the program, also set `checkpoint.acceptChangedProgram: true`. If the job
  failed before its first checkpoint, or its checkpoints were not on persistent storage, omit `checkpoint.resumeFrom`.
HayateJobStalled: |-
  **Meaning.** All workers are running, but none has completed a step or a micro-batch for 15 minutes, or for three times
  `status.progress.passSeconds` if that is longer.

  **Mitigation.** A stalled job normally restarts within `communication.timeoutSeconds`, so check whether that is much
  longer than the default of 120. Read the workers' logs to see what they are doing. If the workers wait for their data,
  restore access to the data. If the job does not continue, suspend and resume it. A suspension loses all progress unless
  the condition `CheckpointsPersistent` is true.

  ```
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":true}}'
  kubectl -n NAMESPACE wait --for=condition=Suspended tj/NAME
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":false}}'
  ```
HayateJobCannotRestart: |-
  **Meaning.** The job has trained before, but has now been waiting for more than 30 minutes. Usually a node, quota, a
  volume or the image is missing.

  **Mitigation.** Ask the job what it waits for, and look up the value of `WAITING` in
  the runbook's table of waits. The job continues by itself when the cause is gone.

  ```
  kubectl -n NAMESPACE get tj NAME -o wide
  kubectl -n NAMESPACE describe tj NAME
  ```

  If the phase is `Pending`, the operator refuses the job's spec, and the condition `Accepted` says what to correct. Its
  workers may still be training, so read their logs before you stop them. If the phase is `Queued`, look in the job's
  events for the reason why its last attempt ended. If you expect a long wait for Volcano or for a ResourceQuota, or a
  restart of more than 25 minutes, silence the alert for the job.
HayateCheckpointOverdue: |-
  **Meaning.** The job cannot save its progress. Either S3 does not answer, or a checkpoint has failed or is late. A
  checkpoint is late if writing it takes more than 0.6 s for each million parameters, plus 30 s or a quarter of
  `checkpoint.timeoutSeconds`.

  **Mitigation.** Do not delete the pods, because they hold the unsaved steps. The job trains on, and loses no step if the
  storage recovers within `checkpoint.timeoutSeconds`. If the storage is only slow, raise the timeout.

  If the condition names a node, only that node has lost S3. After five minutes, the operator replaces the node's worker.
  If the node does not recover, add a node or drain the broken one. If the job is sharded, try to repair the node first.
  No other node then has a copy of this worker's state, so replacing the worker loses the unsaved steps.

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

  **Mitigation.** Look up the class of the failures under "Worker failures" in
  docs/reference/reasons.md. If the failures are always on the same node,
  cordon the node and have it checked.
HayateJobCommunicationBound: |-
  **Meaning.** The job's GPUs or CPUs spend more than a third of each step waiting for other ranks. That wait is called
  _exposed communication_.

  **Mitigation.** Look at the `Straggler` condition, or at "Exposed communication by rank" on the job dashboard.

  - A rank that waits much less than the others is a straggler. Check its log for data loading stalls, and its node for
    other load.
  - If all ranks wait equally, the network is too slow. Use fewer workers or a larger `training.globalBatchSize`, colocate
    the workers, or send fewer bytes.
HayateMemoryAbovePlan: |-
  **Meaning.** A worker used more memory than planned, and may run out of memory.

  **Mitigation.** Open "Memory by rank" on the job dashboard, which shows three values.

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
