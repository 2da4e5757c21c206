import { parentPort } from 'node:worker_threads';
import type { SharedAllReduce } from '../../worker/communication/all-reduce.ts';
import { openAllReduce } from '../../worker/communication/open.ts';
import type { Bucket } from '../../worker/communication/types.ts';
import { buildTraining, type Training } from '../../worker/compile/build.ts';
import { openEngine } from '../../worker/engine/open.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { loadProgram } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { HostReducer } from '../../worker/step/host-reducer.ts';
import { runTraining } from '../../worker/step/run.ts';

/** What the exactness suite asks of a rank: plan with buckets of a size, then train over an exchange. */
export type ToRank =
  | {
      kind: 'plan';
      globalBatchSize: number;
      worldSize: number;
      bucketBytes: number;
      maxBytes: number | undefined;
      optimizer: OptimizerOptions | undefined;
    }
  | { kind: 'train'; exchange: SharedAllReduce; steps: number; lateMs: readonly number[] };

export type FromRank =
  | { kind: 'planned'; buckets: readonly Bucket[] }
  | { kind: 'trained'; tensors: readonly { name: string; data: Float32Array }[] };

let training: Training | undefined;

async function plan(request: Extract<ToRank, { kind: 'plan' }>): Promise<FromRank> {
  const { globalBatchSize, worldSize, bucketBytes, maxBytes, optimizer } = request;
  training?.request.engine.dispose();
  const own = await loadProgram({ builtin: 'mnist' }, import.meta.dirname);
  const program = optimizer === undefined ? own : { ...own, optimizer: () => optimizer };
  training = await buildTraining({
    program,
    parameters: parseParameters(program, {}),
    batchSize: globalBatchSize / worldSize,
    seed: 42,
    recycling: true,
    engine: await openEngine('wasm'),
    bucketSizes: { bucketBytes, ...(maxBytes !== undefined && { maxBytes }) },
  });
  return { kind: 'planned', buckets: training.buckets };
}

async function train({ exchange, steps, lateMs }: Extract<ToRank, { kind: 'train' }>): Promise<FromRank> {
  if (training === undefined) throw new Error('train comes after plan');
  const { rank } = exchange;
  const shared = openAllReduce(exchange);
  let submits = 0;
  const { state } = await runTraining({
    training,
    // Gradients leave late, by another time at every submit: arrival at the others is in any order.
    sums: new HostReducer(training.request.engine, {
      ...shared,
      submit: (bucket) => {
        const until = performance.now() + (lateMs[(submits += 1) % lateMs.length] ?? 0);
        while (performance.now() < until);
        shared.submit(bucket);
      },
    }),
    state: training.initial,
    rank,
    worldSize: exchange.plan.worldSize,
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
  const answer = message.kind === 'plan' ? plan(message) : train(message);
  answer.then(
    (done) => port.postMessage(done),
    (error: unknown) =>
      queueMicrotask(() => {
        throw error;
      }),
  );
});
