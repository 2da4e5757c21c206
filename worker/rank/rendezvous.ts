import { createHash } from 'node:crypto';
import { digestState } from '../checkpoint/digest.ts';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import type { History } from '../checkpoint/history.ts';
import type { Outcome } from '../checkpoint/outcome.ts';
import { checkState, maxBytes, type Wanted } from '../checkpoint/read.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { planAllReduce } from '../communication/schedule/plan.ts';
import type { AllReducePlan, LinkConstants } from '../communication/types.ts';
import type { Built } from '../compile/summary.ts';
import { totalSteps } from '../data/epochs.ts';
import type { Backend } from './backend.ts';
import type { GradientAllReduce } from './compute/messages.ts';
import type { Context } from './context.ts';
import type { Group } from './group.ts';
import { firstState } from './initial-weights.ts';
import { restore, trainingDigest } from './restore.ts';
import type { Saver } from './saver.ts';
import { WorkerError } from './termination.ts';

/** What all ranks have agreed on before the first step. */
export interface Agreed {
  built: Built;
  /** training.steps, or what training.epochs amounts to. */
  steps: number;
  plan: AllReducePlan;
  constants: LinkConstants;
  exchange: GradientAllReduce;
  state: TrainingState;
  /** An earlier attempt has finished this training. */
  isFinished: boolean;
  /** How it ended; known to rank 0 alone. */
  outcome?: Outcome | undefined;
  /** Of the training that came to `state`, if it comes from a checkpoint. */
  history?: History | undefined;
  /** See {@link firstState}. */
  initialWeights?: readonly string[] | undefined;
}

/** Agrees with all ranks on links, constants, plan and state, one after the other. quorum.ts explains the phases. */
export async function rendezvous(
  context: Context,
  group: Group,
  backend: Backend,
  saver: Saver | undefined,
): Promise<Agreed> {
  const { config, log } = context;
  const { member, coordinator } = group;
  const ranks = await member.introduce(backend.introduction);
  const { built, constants: measured } = await backend.connect(ranks);
  const constants = await member.agree(measured);
  const { order, algorithm } = config.communication;
  const { buckets } = built;
  const { worldSize, processesPerWorker: ranksPerHost } = config;
  const plan = planAllReduce({ buckets, worldSize, ranksPerHost, constants, order, algorithm, ...backend.sizes });
  const exchange = await backend.open(plan);

  const steps = totalSteps(config.training, built.datasetSize);
  const wanted = { jobUid: config.job.uid, initial: built.initial, steps };
  const { state: found, outcome, unusable, isBorrowed, history } = await restore(context, built.initial, steps);
  const first = found === built.initial ? await firstState(context, built) : { state: found };
  const { state: own, initialWeights } = first;
  saver?.distrust(unusable);
  saver?.describe(built.model, own.frozen);
  if (own.step < steps) await saver?.checkRoom(own);
  if (isBorrowed === true) saver?.save(own, history);
  const digests = await digestState(own);
  coordinator?.offerState(encodeCheckpoint(config.job.uid, own, digests.tensors));
  const start = await member.ready({
    plan: [
      { name: 'the training program', digest: sha256(context.program) },
      { name: 'the training settings', digest: trainingDigest(config) },
      { name: 'the number of steps', digest: sha256({ steps }) },
      { name: 'the graph and its memory plan', digest: built.planHash },
      { name: 'the exchange plan', digest: sha256(plan) },
    ],
    step: own.step,
    stateDigest: digests.state,
    finished: outcome !== undefined,
  });
  const common = { built, steps, plan, constants, exchange, isFinished: start.finished };
  if (!start.fetching.includes(config.rank)) return { ...common, state: own, outcome, history, initialWeights };

  log.info(`takes rank 0's state of step ${start.step}: its own differs`);
  const bytes = await member.fetchState(maxBytes(built.initial));
  return { ...common, state: await checked(bytes, wanted, start.stateDigest, config.rank) };
}

function sha256(value: object): string {
  return createHash('sha256').update(JSON.stringify(value)).digest('hex');
}

async function checked(bytes: Uint8Array, wanted: Wanted, digest: string, rank: number): Promise<TrainingState> {
  const read = await checkState(bytes, wanted);
  const problem = read.ok ? 'its digest is not the one that was agreed' : read.reason;
  if (read.ok && (await digestState(read.value)).state === digest) return read.value;
  const message = `rank ${rank} could not use rank 0's state: ${problem}`;
  throw new WorkerError({ class: 'peerLost', reason: 'StateCorrupt', message, blamedRank: 0 });
}
