import { parentPort } from 'node:worker_threads';
import type { SharedAllReduce } from '../../worker/communication/all-reduce.ts';
import { openAllReduce } from '../../worker/communication/open.ts';
import type { Bucket } from '../../worker/communication/types.ts';
import { buildTraining, type CompiledTraining } from '../../worker/compile/build.ts';
import { allBuckets } from '../../worker/compile/plan-counts.ts';
import { initialState } from '../../worker/compile/testing/initial-state.ts';
import { openEngine } from '../../worker/engine/open.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { HostReducer } from '../../worker/step/gradient-reducer.ts';
import { runTraining } from '../../worker/step/run.ts';

/** Requests to a rank thread: plan with a given bucket size, then train with a given all-reduce. */
export type ToRank =
  | {
      kind: 'plan';
      globalBatchSize: number;
      worldSize: number;
      bucketBytes: number;
      maxBytes: number | undefined;
      optimizer: OptimizerOptions | undefined;
      microBatchSize: number | undefined;
    }
  | { kind: 'train'; allReduce: SharedAllReduce; steps: number; delaysMs: readonly number[] };

export type FromRank =
  | { kind: 'planned'; buckets: readonly Bucket[] }
  | { kind: 'trained'; tensors: readonly { name: string; data: Float32Array }[] };

let training: CompiledTraining | undefined;

async function plan(request: Extract<ToRank, { kind: 'plan' }>): Promise<FromRank> {
  const { globalBatchSize, worldSize, bucketBytes, maxBytes, optimizer, microBatchSize } = request;
  training?.request.engine.dispose();
  const builtin = await loadProgram({ builtin: 'mnist' }, import.meta.dirname);
  const program = optimizer === undefined ? builtin : { ...builtin, optimizer: () => optimizer };
  training = await buildTraining({
    program,
    parameters: parseParameters(program, {}),
    batchSize: globalBatchSize / worldSize,
    microBatchSize,
    seed: 42,
    recycling: true,
    engine: await openEngine('wasm'),
    bucketSizes: { bucketBytes, ...(maxBytes !== undefined && { maxBytes }) },
  });
  return { kind: 'planned', buckets: allBuckets(training) };
}

async function train({ allReduce, steps, delaysMs }: Extract<ToRank, { kind: 'train' }>): Promise<FromRank> {
  if (training === undefined) throw new Error('plan must be called before train');
  const { rank } = allReduce;
  const shared = openAllReduce(allReduce);
  let submits = 0;
  const { state } = await runTraining({
    training,
    // A different delay before each submit varies the order in which gradients arrive.
    reducer: new HostReducer(training.request.engine, {
      ...shared,
      submit: (bucket) => {
        const until = performance.now() + (delaysMs[(submits += 1) % delaysMs.length] ?? 0);
        while (performance.now() < until);
        shared.submit(bucket);
      },
    }),
    state: initialState(training),
    rank,
    worldSize: allReduce.plan.worldSize,
    steps,
    checkpointEverySteps: 7,
    clock: () => performance.now(),
    post: () => {},
    stopAfter: () => undefined,
  });
  return { kind: 'trained', tensors: state.tensors.map(({ name, data }) => ({ name, data })) };
}

const port = parentPort;
port?.on('message', (message: ToRank) => {
  const response = message.kind === 'plan' ? plan(message) : train(message);
  response.then(
    (done) => port.postMessage(done),
    (error: unknown) =>
      queueMicrotask(() => {
        throw error;
      }),
  );
});
