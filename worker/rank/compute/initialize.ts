import type { Transfer } from '@hayate/crds/worker-report.ts';
import { namesOf, splitFrozen } from '../../checkpoint/frozen.ts';
import type { ReadingShare } from '../../checkpoint/pieces.ts';
import { replicated, wholeTensor } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allTensors } from '../../checkpoint/state-buffer.ts';
import type { TracedTraining } from '../../compile/build.ts';
import { initializeState } from '../../compile/initial-state.ts';
import { AllReduceError } from '../../errors/all-reduce-error.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { PieceReceivers } from '../../membership/transfer/pieces.ts';
import { isPoorMatch, listNames, type MatchSummary, matchMessages } from '../../models/files/initial-weights.ts';
import { weightsError } from '../../models/files/read-weights.ts';
import { loadReads, planReads } from '../../models/files/sharded-reading.ts';
import type { SourceTensor } from '../../models/files/source-tensor.ts';
import { describeLora, matchPretrainedWeights, type WeightSourceContext } from '../../models/pretrained-weights.ts';

export interface InitializeRequest {
  state: TrainingState;
  /** Set if the job only evaluates. A weight that is missing from `initialWeights` is then an error. */
  onlyEvaluates?: boolean;
  /** The names of the weights that this rank has received from other ranks, and so does not initialize. */
  received?: readonly string[];
  initialWeights?: ({ source: string; context: WeightSourceContext } & Sharing) | undefined;
  /** If set, skips reading frozen weights that are stored unchanged in the base model's files. */
  refersToBase?: boolean;
}

interface Sharing {
  /** Set if weights are sharded. This rank then sends each value that it reads to the rank that owns the value. */
  receivers?: PieceReceivers | undefined;
  /** Which part of the sharded weights this rank reads. By default, this rank reads all weights for all ranks. */
  share?: ReadingShare | undefined;
}

export interface Initialized {
  kind: 'initialized';
  /** Summarizes which of the model's weights were found in the program's `initialWeights`. */
  match?: MatchSummary & { names: readonly string[] };
}

/** Fills `state` with the training state of step 0. Throws ProgramError if the initial weights are unusable. */
export async function initialize(
  { initializers, model }: TracedTraining,
  { state, received, initialWeights, onlyEvaluates, refersToBase }: InitializeRequest,
  onRead?: (fraction: number, tensors: number) => void,
  onDownload?: (progress: Transfer) => void,
): Promise<Initialized> {
  if (initialWeights === undefined) {
    await initializeState(initializers, state, received);
    return { kind: 'initialized' };
  }
  const { source } = initialWeights;
  const fit = await matchPretrainedWeights(initialWeights, state, model, onDownload);
  if (onlyEvaluates && fit.missing.length > 0) {
    const problem = `training.steps is 0, but these weights would be random: ${listNames(fit.missing)}`;
    throw new ProgramError(
      'badWeights',
      `${problem}; evaluate a model that was trained for this task and these classes`,
    );
  }
  const referenced = namesOf(splitFrozen(state.frozen ?? [], (refersToBase && fit.ofBaseModel) || []).referenced);
  const sources = [...fit.sources.values()].filter(({ name }) => !referenced.includes(name));
  try {
    await readShare(sources, state, initialWeights, (fraction) => onRead?.(fraction, sources.length));
  } catch (cause) {
    throw cause instanceof AllReduceError ? cause : weightsError(source, cause);
  }
  await initializeState(initializers, state, fit.matched);
  const messages = [...matchMessages(fit, source), ...describeLora(model)];
  const match = { messages, isPoor: isPoorMatch(fit), names: fit.matched, referenced, earlierModel: fit.earlierModel };
  return { kind: 'initialized', match };
}

/** Reads this rank's share of the weights. Rank 0 also reads the replicated tensors, which it broadcasts later. */
async function readShare(
  sources: readonly SourceTensor[],
  state: TrainingState,
  { receivers, share }: Sharing,
  onProgress: (fraction: number) => void,
): Promise<void> {
  // Import lazily, so that gRPC is loaded only if this rank sends weights to other ranks.
  using peers = receivers && new (await import('../../membership/transfer/pieces.ts')).PieceSender(receivers);
  const targets = allTensors(state);
  const names = new Set(replicated(targets).map(({ name }) => name));
  const { whole = [], shared = [] } = Object.groupBy(sources, ({ name }) =>
    !peers || names.has(name) ? 'whole' : 'shared',
  );
  // Only rank 0 reads the base model's tensors. Otherwise, every rank might download the whole base model.
  const { ofRank0 = [], divided = [] } = Object.groupBy(shared, (each) => (each.isOfBaseModel ? 'ofRank0' : 'divided'));
  const reads = planReads(divided, share?.reader ?? wholeTensor).map((read) => ({ ...read, ranks: share?.ranks }));
  const isRank0 = (receivers?.rank ?? 0) === 0;
  const ownReads = isRank0 ? planReads([...whole, ...ofRank0], wholeTensor) : [];
  await loadReads([...ownReads, ...reads], { targets, peers }, onProgress);
}
