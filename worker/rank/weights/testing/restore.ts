import type { JobIdentity } from '../../../checkpoint/identity.ts';
import { distribute, type Peers } from '../../../checkpoint/pieces.ts';
import type { RunResult } from '../../../checkpoint/result.ts';
import type { TrainingState } from '../../../checkpoint/state.ts';
import { allTensors } from '../../../checkpoint/state-buffer.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import type { Storage } from '../../../io/storage/storage.ts';
import type { Context } from '../../context.ts';
import { fillState, type Loader } from '../fill-state.ts';
import { chooseCheckpoint, type Facts } from '../plan.ts';
import { findStoredFacts } from '../stored-facts.ts';

export const anyIdentity = {
  aspects: {},
  builtin: '',
  program: [],
  parameters: {},
  schedule: { globalBatchSize: 1, batchSize: 1, totalUpdates: 0 },
} satisfies JobIdentity;

/** Returns an all-gather between `worldSize` ranks in one thread. */
export function openAllGather(worldSize: number): (rank: number, value: string) => Promise<string[]> {
  let values = new Map<number, string>();
  let round = Promise.withResolvers<string[]>();
  return (rank, value) => {
    const { promise } = round;
    if (values.set(rank, value).size === worldSize) {
      round.resolve(Array.from({ length: worldSize }, (_, each) => values.get(each)!));
      values = new Map();
      round = Promise.withResolvers();
    }
    return promise;
  };
}

interface Options {
  jobUid?: string;
  storage?: Storage;
  /** The digest of the weights in a result that is stored beside every checkpoint. */
  finishedWith?: string;
  /** Fills a rank's buffer with the state of step 0. By default, its values are those of no checkpoint. */
  initialize?: ((rank: number) => unknown) | undefined;
}

/**
 * Fills the buffers of all ranks from the checkpoints in `directory`, as the start of an attempt does.
 * @returns rank 0's `state`, which is undefined if no checkpoint is usable
 */
export async function restore(directory: string, buffers: readonly TrainingState[], options: Options = {}) {
  const { jobUid = 'job', storage = defaultStorage } = options;
  const { initialize = (rank) => allTensors(buffers[rank]!).map(({ data }) => data.fill(Number.NaN)) } = options;
  const worldSize = buffers.length;
  const training = { steps: 1000, program: {}, parameters: {} };
  const config = { job: { uid: jobUid, name: 'job' }, worldSize, training, checkpoint: { directory } };
  const context = { config, environment: {} } as Context;
  const allGather = openAllGather(worldSize);
  const peersOf = (rank: number): Peers => ({
    rank,
    worldSize,
    send: (to, piece) =>
      distribute(piece, allTensors(buffers[to]!).find(({ name }) => name === piece.name)!, peersOf(to)),
  });
  let facts!: Facts;
  const gatherFacts: Loader['gatherFacts'] = async (damage) => {
    const stored = await findStoredFacts(context, damage, storage);
    const result = options.finishedWith ? ({ final: { weightsDigest: options.finishedWith } } as RunResult) : undefined;
    stored.job.checkpoints = stored.job.checkpoints.map((file) => ({ ...file, result }));
    const program = { identity: anyIdentity, layout: buffers[0]!, datasetSize: undefined, initialWeights: undefined };
    const others = { refersToBase: false, hasNccl: false, snapshots: [], readers: {} };
    facts = { config: context.config, ...program, ...stored, ...others, damage };
    return facts;
  };
  const filling = buffers.map((buffer, rank) =>
    fillState({
      rank,
      log: { info() {}, warn() {} },
      buffer,
      files: storage,
      peers: peersOf(rank),
      allGather: (value) => allGather(rank, value),
      gatherFacts,
      findReaders: () => Promise.reject(new Error('there are no files of a model')),
      initialize: async () => void (await initialize(rank)),
      fetchSnapshot: () => Promise.reject(new Error('there is no snapshot')),
    }),
  );
  const { plan, restored } = (await Promise.all(filling))[0]!;
  return {
    state: plan.checkpoint && restored.state,
    ...(restored.outcome && { isFinished: true }),
    skipped: chooseCheckpoint(facts).skipped.map(({ path, reason }) => ({ file: path, reason })),
    ...(plan.checkpoint?.frozen === 'compare' && { frozenProblem: facts.damage[0]!.reason }),
  };
}
