import { createHash } from 'node:crypto';
import { digestState } from '../checkpoint/digest.ts';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import { type CheckpointRequirements, checkState, maxCheckpointBytes } from '../checkpoint/read.ts';
import type { RunResult } from '../checkpoint/result.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { planAllReduce } from '../communication/schedule/plan.ts';
import type { AllReducePlan, LinkConstants } from '../communication/types.ts';
import type { BuildSummary } from '../compile/summary.ts';
import { totalSteps } from '../data/epochs.ts';
import type { Backend } from './backend.ts';
import type { GradientAllReduce } from './compute/messages.ts';
import type { Context } from './context.ts';
import type { Group } from './group.ts';
import { firstState } from './initial-weights.ts';
import { restore, trainingDigest } from './restore.ts';
import type { Saver } from './saver.ts';
import { WorkerError } from './termination.ts';

export interface RendezvousResult {
  built: BuildSummary;
  /** training.steps, or training.epochs converted to steps. */
  steps: number;
  plan: AllReducePlan;
  constants: LinkConstants;
  allReduce: GradientAllReduce;
  state: TrainingState;
  /** Whether an earlier attempt already finished training. */
  isFinished: boolean;
  /** Result of the attempt that finished training. Set on rank 0 only. */
  outcome?: RunResult | undefined;
  /** Set if `state` was restored from a checkpoint. */
  history?: History | undefined;
  /** See {@link firstState}. */
  initialWeights?: readonly string[] | undefined;
}

/** Agrees with all ranks on endpoints, link constants, plan and initial state. See quorum.ts for the phases. */
export async function rendezvous(
  context: Context,
  group: Group,
  backend: Backend,
  saver: Saver | undefined,
): Promise<RendezvousResult> {
  const { config, log } = context;
  const { member, coordinator } = group;
  const ranks = await member.sharePeerInfo(backend.peerInfo);
  const { built, constants: measured } = await backend.connect(ranks);
  const constants = await member.shareConstants(measured);
  const { order, algorithm } = config.communication;
  const { buckets } = built;
  const { worldSize, processesPerWorker: ranksPerHost } = config;
  const plan = planAllReduce({ buckets, worldSize, ranksPerHost, constants, order, algorithm, ...backend.sizes });
  const allReduce = await backend.open({ ...plan, propagatesNonFinite: Boolean(config.training.maxSkippedSteps) });

  const steps = (start?: Pick<TrainingState, 'step' | 'samples'>) =>
    totalSteps(config.training, built.datasetSize, start);
  const requirements = { jobUid: config.job.uid, initial: built.initial, steps };
  const { state: found, outcome, unusable, isFromOtherJob, history } = await restore(context, built.initial, steps);
  const first = found === built.initial ? await firstState(context, built) : { state: found };
  const { state: local, initialWeights } = first;
  saver?.markUnusable(unusable);
  saver?.setModel(built.model, local.frozen);
  if (local.step < steps(local)) await saver?.checkFreeSpace(local);
  if (isFromOtherJob === true) saver?.save(local, history);
  const digests = await digestState(local);
  coordinator?.offerState(encodeCheckpoint(config.job.uid, local, digests.tensors));
  const start = await member.ready({
    plan: [
      { name: 'the training program', digest: sha256(context.program) },
      { name: 'the training settings', digest: trainingDigest(config) },
      { name: 'the number of steps', digest: sha256({ steps: steps() }) },
      { name: 'the graph and its memory plan', digest: built.planHash },
      { name: 'the all-reduce plan', digest: sha256(plan) },
    ],
    step: local.step,
    stateDigest: digests.state,
    finished: outcome !== undefined,
  });
  const common = { built, plan, constants, allReduce, isFinished: start.finished };
  if (!start.fetching.includes(config.rank))
    return { ...common, steps: steps(local), state: local, outcome, history, initialWeights };

  log.info(`fetching rank 0's state of step ${start.step}: the local state differs`);
  const bytes = await member.fetchState(maxCheckpointBytes(built.initial));
  const state = await verifyState(bytes, requirements, start.stateDigest, config.rank);
  return { ...common, steps: steps(state), state };
}

function sha256(value: object): string {
  return createHash('sha256').update(JSON.stringify(value)).digest('hex');
}

async function verifyState(
  bytes: Uint8Array,
  requirements: CheckpointRequirements,
  digest: string,
  rank: number,
): Promise<TrainingState> {
  const read = await checkState(bytes, requirements);
  const problem = read.ok ? 'digest mismatch' : read.reason;
  if (read.ok && (await digestState(read.value)).state === digest) return read.value;
  const message = `rank ${rank} could not use rank 0's state: ${problem}`;
  throw new WorkerError({ class: 'peerLost', reason: 'StateCorrupt', message, blamedRank: 0 });
}
