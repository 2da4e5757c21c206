import { rangeOf } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allTensors, withoutSlots } from '../../checkpoint/state-buffer.ts';
import type { CompiledTraining } from '../../compile/build.ts';
import { initializeState } from '../../compile/initial-state.ts';
import type { DownloadProgress } from '../../model-files/hugging-face/hub/repository.ts';
import { isPoorMatch, matchMessages } from '../../model-files/initial-weights.ts';
import { matchPretrainedWeights, type WeightSourceContext } from '../../model-files/pretrained-weights.ts';
import { weightsError } from '../../model-files/read-weights.ts';
import { readTensor } from '../../model-files/source-tensor.ts';

export interface InitializeRequest {
  /** The state buffer. */
  state: TrainingState;
  /** Set if the weights come from rank 0. */
  slotsOnly?: boolean;
  /** Downloads the initial weights, but does not read them. */
  opensOnly?: boolean;
  initialWeights?: { source: string; context: WeightSourceContext };
}

export interface Initialized {
  kind: 'initialized';
  /** How the program's `initialWeights` match the model. */
  match?: { messages: string[]; isPoor: boolean };
}

/** Fills the state buffer with the state of step 0. Throws ProgramError if the initial weights are unusable. */
export async function initialize(
  { initializers, model }: Pick<CompiledTraining, 'initializers' | 'model'>,
  { state, slotsOnly = false, opensOnly = false, initialWeights }: InitializeRequest,
  onDownload?: (progress: DownloadProgress) => void,
  onRead?: (tensors: number, total: number) => void,
): Promise<Initialized> {
  if (initialWeights === undefined) {
    const received = slotsOnly ? withoutSlots(allTensors(state)) : [];
    await initializeState(
      initializers,
      state,
      received.map(({ name }) => name),
    );
    return { kind: 'initialized' };
  }
  const { source } = initialWeights;
  const fit = await matchPretrainedWeights(initialWeights, state, model, onDownload);
  if (opensOnly) return { kind: 'initialized' };
  try {
    const targets = allTensors(state).filter(({ name }) => fit.sources.has(name));
    for (const [at, target] of targets.entries()) {
      await readTensor(fit.sources.get(target.name)!, target.data, rangeOf(target).first);
      onRead?.(at + 1, targets.length);
    }
  } catch (cause) {
    throw weightsError(source, cause);
  }
  await initializeState(initializers, state, fit.matched);
  return { kind: 'initialized', match: { messages: matchMessages(fit, source), isPoor: isPoorMatch(fit) } };
}
