import type { Bucket } from '../../../worker/communication/types.ts';
import { buildTraining, type CompiledTraining } from '../../../worker/compile/build.ts';
import { memoryOptionsOf, targetOf } from '../../../worker/compile/plan-target.ts';
import type { Computation } from '../../../worker/engine/computation.ts';
import { segmentKernel } from '../../../worker/engine/engine.ts';
import type { Handle } from '../../../worker/engine/tensor.ts';
import { loadProgram } from '../../../worker/program/load.ts';
import type { GradientReducer } from '../../../worker/step/gradient-reducer.ts';
import { openBenchEngine } from '../engine-options.ts';
import { timedCompilation } from '../train/compilation.ts';
import type { DistributedOptions } from '../train/distributed.ts';
import { trainSingleRank } from '../train/single-rank.ts';

type Options = Omit<DistributedOptions, 'engine' | 'channels' | 'isBatchResident' | 'isGpuShared'>;

/** Times rank 0 of a sharded job on its own. Its results are meaningless, but its kernels and memory are real. */
export async function trainStubbedRank(options: Options): Promise<{ seconds: number; peakBytes: number | null }> {
  const { source, parameters, batchSize, seed, worldSize, sharding, device, precision, steps, warmupSteps } = options;
  const engine = await openBenchEngine('xla', { device, precision });
  const budget = options.budgetBytes?.toString();
  try {
    const training = await buildTraining({
      program: await loadProgram(source, process.cwd()),
      parameters,
      batchSize,
      seed,
      engine,
      recycling: true,
      sharding,
      ...memoryOptionsOf({ budget }, targetOf(engine), { worldSize, ranksPerPod: 1 }, engine.compiler?.pool),
      ranks: { worldSize },
      compilation: timedCompilation(),
    });
    console.error(training.notes.join('\n'));
    const reducer = await stubbedReducer(training);
    const { windowSeconds, allocatorPeakBytes } = await trainSingleRank(training, steps, warmupSteps, { reducer });
    return { seconds: windowSeconds, peakBytes: allocatorPeakBytes ?? null };
  } finally {
    engine.dispose();
  }
}

/**
 * Like PyTorch's fake process group, an all-gather copies this rank's shard to all others, and a reduction does
 * nothing. Weights of zero would draw less power, and so run at a higher clock.
 */
async function stubbedReducer({ buckets, request: { engine } }: CompiledTraining): Promise<GradientReducer> {
  const copies = new Map(
    buckets.filter(({ phase }) => phase === 'all-gather').map((each) => [each.id, repeatRow(each)]),
  );
  await engine.compiler!.compile([...copies.values()], timedCompilation());
  const [buffers, counts] = [new Map<number, Handle>(), new Map<number, Float32Array>()];
  return {
    clock: { now: () => 0, between: () => 0, clear: () => {} },
    markReady: ({ bucket }, buffer) => void buffers.set(bucket, buffer),
    submit: (bucket) => {
      if (!copies.has(bucket)) return;
      const call = { kernel: segmentKernel, inputs: { tensors: [0] }, attrs: { computation: copies.get(bucket) } };
      engine.run({ ...call, outputs: [] }, { tensors: [buffers.get(bucket)!] });
    },
    await: () => {},
    transferOf: () => undefined,
    copyBack: () => {},
    submitValues: (bucket, values) => void counts.set(bucket, values.slice()),
    awaitValues: (bucket) => counts.get(bucket)!,
    setOrder: () => {},
    check: () => {},
  };
}

function repeatRow({ elements, elementBytes, shards = 1 }: Bucket): Computation {
  const [type, size] = [elementBytes === 2 ? 'bf16' : 'f32', [elements / shards]] as const;
  return {
    values: [[elements], size, size, [elements]].map((shape) => ({ shape, type })),
    parameters: [0],
    calls: [
      { kernel: 'Slice', inputs: { x: 0 }, attrs: { begin: [0], size }, outputs: [1] },
      { kernel: 'Materialize', inputs: { x: 1 }, attrs: {}, outputs: [2] },
      { kernel: 'Tile', inputs: { x: 2 }, attrs: { reps: [shards] }, outputs: [3] },
    ],
    results: [],
    updates: [{ parameter: 0, value: 3 }],
  };
}
