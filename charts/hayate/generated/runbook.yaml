# Generated from docs/guides/runbook.md by `npm run generate`. Do not edit.
HayateJobFailed: |-
  **Meaning.** The job terminated without a trained model and will not restart. The alert resolves after an hour, or when
  the job is deleted.

  **Diagnosis.** Read the message of the `Failed` condition:

  ```
  kubectl -n NAMESPACE get tj NAME -o jsonpath='{.status.conditions[?(@.type=="Failed")].message}{"\n"}'
  ```

  **Mitigation.** Fix the cause and apply the job under a new name. To resume from the failed job's last checkpoint, set
  `checkpoint.resumeFrom: NAME`. If you changed the program, also set `checkpoint.acceptChangedProgram: true`.

  - `MaxRestartsReached`: see HayateJobRestartingFrequently.
  - `FailurePolicy`: the message names the rule that failed the job. Remove it to retry.
  - `DeadlineExceeded`: raise `activeDeadlineSeconds` in the spec or the pod template, whichever the message names.
HayateJobStalled: |-
  **Meaning.** All workers are running, but none has completed a step for 15 minutes. No progress is lost, but the GPUs
  are idle.

  **Diagnosis.** Data loading has probably stalled: the file server is slow or unavailable, or the program's `data` is
  blocked. The network is rarely the cause, because an all-reduce times out after `communication.timeoutSeconds` and the
  job then restarts. The last log lines show each rank's progress. If the job dashboard shows that steps normally take
  this long, no action is needed.

  **Mitigation.** Restore access to the data. If the job does not continue, suspend and resume it, which restarts all
  workers from the last checkpoint:

  ```
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":true}}'
  kubectl -n NAMESPACE wait --for=condition=Suspended tj/NAME
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":false}}'
  ```

  Do not delete a pod instead. That counts as a failure, so a job with no restarts left would become `Failed`.
HayateCheckpointOverdue: |-
  **Meaning.** The job's `CheckpointOverdue` condition has been true for two minutes. A checkpoint is overdue if its write
  fails, or takes longer than a quarter of `checkpoint.timeoutSeconds` plus 0.6 s per million parameters. The first one
  also gets 0.2 s per million frozen parameters. Only a written checkpoint clears the condition. Until then, a restart
  loses all steps since `status.checkpoint.step`.

  **Diagnosis.** The log of worker 0 names the location and the error. If the job has restarted, so does
  `status.failures`.

  **Mitigation.** Do not delete the pods: if the storage recovers within `checkpoint.timeoutSeconds`, no step is lost.

  - `no response`: check the volume's server and its mount on the node, or the S3 endpoint.
  - `is unavailable`: check the S3 service, and any NetworkPolicy that restricts egress.
  - `HTTP 403`: renew the credentials, or grant the permissions.
  - `the disk is full`: enlarge the volume, or lower `checkpoint.keep`.
  - If the storage is only slow, raise `checkpoint.timeoutSeconds`.
HayateJobRestartingFrequently: |-
  **Meaning.** The job restarted at least three times within an hour. Each restart repeats the steps since the last
  snapshot or checkpoint. After more than `failurePolicy.maxRestarts` failures, the job is `Failed`.

  **Diagnosis.** The job status lists the last ten failures, each with the first rank that failed and the reason:

  ```
  kubectl -n NAMESPACE get tj NAME -o jsonpath='{range .status.failures[*]}{.time} rank {.rank} on {.node}: {.class}: {.message}{"\n"}{end}'
  ```

  **Mitigation.**

  - `killed`, `outOfMemory`: a worker ran out of memory. Raise the container's memory limit, or lower
    `memory.budget` or `training.globalBatchSize`.
  - `deviceFailed`, or always the same node: the node may be faulty. This job avoids it for an hour, but other jobs do
    not. Run `kubectl cordon NODE` and have it checked.
  - `unknown`, `podFailed`: read the failure's `reason`, `container` and `logTail`, which outlive the pod.
  - `evicted`, `podDeleted`: the pods were preempted, or their nodes were drained. Raise the job's priority, or wait.
  - `credentials`: the job's Secret was replaced. The operator issues a new one. Check who can write Secrets in the
    namespace.
  - `networkFailed`: all ranks were alive, but their network failed. With the reason `LinkDown`, the failure's node is cut
    off, and this job avoids it for an hour. The message has the adapters or addresses. Check their links and switch
    ports.
  - `allReduceTimeout`, `peerLost`: the network between workers is slow or blocked, possibly by a NetworkPolicy. If a rank
    was silent, consider raising `communication.heartbeatTimeoutSeconds`.
  - `dataUnavailable`: the data server or volume is slow or unreachable. If it is only slow, raise
    `communication.timeoutSeconds`, or `limits.startupSeconds` for the first batch.
  - `dataFailed`: the program's `data` threw. The message has the error and its line.
  - `startupTimeout`: the workers were not ready within `limits.startupSeconds`. Their logs show what they are waiting
    for.
  - `storage`: the checkpoint volume is full, read-only or unresponsive, or S3 is unreachable.

  The failure model lists all causes. You can suspend the job while you investigate.
  Replace `true` with `false` to resume from the last checkpoint:

  ```
  kubectl -n NAMESPACE patch tj NAME --type merge -p '{"spec":{"suspend":true}}'
  ```
HayateJobCommunicationBound: |-
  **Meaning.** Exposed communication exceeds a third of the step time. Results are correct, but the GPUs are idle during
  that time.

  **Diagnosis.** If the job has the `Straggler` condition (`kubectl -n NAMESPACE describe tj NAME`), it names the rank and
  the cause. Otherwise open "Exposed communication by rank" on the job dashboard. A rank that waits much less than the
  others is a straggler. If all ranks wait about equally, the network is too slow for this number of workers.

  **Mitigation.**

  - Straggler: check its log for data loading stalls
    (`kubectl -n NAMESPACE logs -l hayate.dev/job=NAME --prefix --tail=-1 | grep 'waits'`). Otherwise check for other load
    on its node (`kubectl -n NAMESPACE get pods -o wide`, `kubectl top node`), or move it to the same node type as the
    other workers.
  - Slow network: use fewer workers or a larger `training.globalBatchSize`, to increase the computation per all-reduce.
    Use pod affinity in `workers.template` to colocate the workers.
HayateMemoryAbovePlan: |-
  **Meaning.** A worker used more memory than Hayate planned before the first step, and may run out of memory.

  **Diagnosis.** "Memory by rank" on the job dashboard shows planned and actual usage. The worker also logs a warning:

  ```
  kubectl -n NAMESPACE logs -l hayate.dev/job=NAME --prefix --tail=-1 | grep -i memory
  ```

  **Mitigation.**

  - `measured` exceeds `predicted`: the plan is wrong. This is a bug in Hayate. Report it with the job's manifest.
  - Only `device` exceeds `predicted`: the prediction should be an upper bound, but XLA's allocator pads or fragments more
    than usual. If `device` is close to `hayate_device_memory_limit_bytes`, lower `memory.budget`. Otherwise
    no action is needed.
HayateNoLeader: |-
  **Meaning.** The operator has no leader, or Prometheus cannot reach any replica. Running jobs continue. Without a
  leader, new jobs do not start and failed workers are not restarted.

  **Diagnosis.**

  ```
  kubectl -n hayate-system get pods,lease
  kubectl -n hayate-system logs -l app.kubernetes.io/component=operator --prefix --tail=50
  ```

  **Mitigation.**

  - No pod exists: check `kubectl -n hayate-system describe replicaset`. An exceeded quota is a common cause.
  - An image pull fails: `kubectl -n hayate-system describe pod` shows the image.
  - Pods are crash-looping: check `kubectl -n hayate-system logs POD --previous`.
  - Pods are not ready: their log reports what is missing, usually an RBAC permission. `helm upgrade` restores it.
  - Pods are ready and the Lease has a holder: Prometheus is not scraping the operator.
