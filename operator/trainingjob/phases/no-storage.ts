/** Refuses a job whose model would vanish with its pod. See docs/design/reconciliation-and-recovery.md. */
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { hasTrained, isTrue } from '../conditions.ts';
import type { Plan } from '../decision.ts';
import { checkpointPathOf, checkpointsPersistent, mountsEmptyDirForCheckpoints } from '../desired/checkpoint-volume.ts';
import type { Job } from '../desired/labels.ts';
import { isUp } from '../failure/diagnosis.ts';
import type { Observed } from '../observe.ts';
import type { Member } from '../startup.ts';
import { fail } from '../status/end-attempt.ts';
import { checkSpec } from '../stored-spec.ts';
import { indexOf } from '../worker-pod.ts';

/**
 * Fails a job that is about to train without storage. It judges by the pod of rank 0 as the API server has stored it,
 * because an admission webhook may have added a volume. Returns undefined if the job may go on.
 */
export function refuseWithoutStorage(observed: Observed, job: Job, members: readonly Member[]): Plan | undefined {
  const { status, stored } = observed;
  const { checkpoint } = job.spec;
  const rank0 = members.find(({ pod }) => indexOf(pod) === 0);
  if (rank0 === undefined || onlyEvaluates(job.spec) || checkpointsPersistent(rank0.pod, checkpoint).status)
    return undefined;
  // A worker is ready once it trains. The status lacks its steps if no operator was running meanwhile.
  if (hasTrained(status) || isTrue(status, 'Running') || isUp(rank0.state)) return undefined;
  // An emptyDir of the job defaults is not the user's decision to discard the model.
  const ownTemplate = checkSpec(stored).spec!.workers.template;
  if (mountsEmptyDirForCheckpoints(ownTemplate, checkpoint)) return undefined;

  const path = checkpointPathOf(checkpoint);
  const problem = `the trained model would be lost with the pod of rank 0, because ${path} is not on a persistent volume`;
  const storage = 'checkpoint.volumeClaimName set to a PersistentVolumeClaim, or checkpoint.directory to an s3:// URL';
  const discarding = `To train without keeping the model, mount an emptyDir at ${path} in workers.template`;
  return fail(observed, 'NoVolume', `${problem}. Delete the job, and apply it again with ${storage}. ${discarding}`);
}
