import { availableParallelism } from 'node:os';
import { type MessagePort, parentPort, workerData } from 'node:worker_threads';
import { ProgramError } from '../errors/program-error.ts';
import type { Example } from '../graph/example.ts';
import type { Call } from '../io/thread-calls.ts';
import { writeOutputDirectly } from '../io/thread-output.ts';
import { failureOf } from '../program/classify.ts';
import { loadProgram, moduleFile } from '../program/load.ts';
import { parseParameters, withValidationSchedule } from '../program/parameters.ts';
import { loaderLimits } from './loader/sizing.ts';
import type { FromData, OpenRequest, Question, ToData } from './messages.ts';
import { startRegistering, stopRegistering } from './opened-inputs.ts';
import { ProgramData } from './program-data.ts';
import { writeBatches } from './queue.ts';

writeOutputDirectly(process.env);
const port = parentPort as MessagePort;
const post = (message: FromData) => port.postMessage(message);
const request = workerData as OpenRequest;
const { program, directory, rawParameters, context } = request;
const failed = (error: unknown) =>
  post({ kind: 'failed', failure: failureOf(error, undefined, moduleFile(program, directory)) });

/** Opens the program's datasets, then writes batches into each queue that it receives from the compute thread. */
async function serveData(): Promise<void> {
  startRegistering();
  const loaded = await loadProgram(program, directory, context.seed);
  const parameters = parseParameters(loaded, rawParameters);
  const data = await ProgramData.open(
    withValidationSchedule(loaded, parameters),
    { ...context, parameters },
    {
      warn: (message) => post({ kind: 'warning', message }),
      progress: (progress) => post({ kind: 'progress', progress }),
      length: request.length,
      pool: { request, limits: loaderLimits(process.env, availableParallelism()) },
    },
  );
  const { example, samples, isSharded } = data;
  post({ kind: 'opened', example: example && withoutInput(example), samples, isSharded });
  port.on('message', (order: ToData | Call<Question>) => {
    if ('id' in order) {
      const [name, given] = order.body;
      const answering = name === 'rowResults' ? data.rowResults(given) : data[name](given ?? []);
      return void answering.then((body) => post({ kind: 'answer', id: order.id, body }), failed);
    }
    stopRegistering();
    const { kind, specs, shard, queue } = order;
    const batches = kind === 'training' ? data.training(specs, shard) : data.validationData(specs, shard);
    void writeBatches(queue, batches, failed);
  });
}

/** If the program's `data` awaits a promise that never settles, the event loop empties and `beforeExit` fires. */
process.once('beforeExit', () =>
  failed(new ProgramError('threw', 'data of the training program waits for a promise that never settles')),
);
serveData().catch(failed);

/**
 * Returns `example` without its input `x`, which may be large. An example from a `tf.data` dataset is returned
 * unchanged, because the length of its `x` is needed to count the samples.
 */
function withoutInput(example: Example): Example {
  return example.isElement === true ? example : { ...example, x: new Float32Array() };
}
