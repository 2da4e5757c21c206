import { type MessagePort, parentPort, workerData } from 'node:worker_threads';
import { failureOf } from '../errors/classify.ts';
import type { Example } from '../graph/example.ts';
import { loadProgram, moduleFile } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { ProgramError } from '../program/program-error.ts';
import type { FromData, OpenRequest, ToData } from './messages.ts';
import { ProgramData } from './program-data.ts';
import { writeBatches } from './queue.ts';

const port = parentPort as MessagePort;
const post = (message: FromData) => port.postMessage(message);
const { program, directory, given, context } = workerData as OpenRequest;
const failed = (error: unknown) =>
  post({ kind: 'failed', failure: failureOf(error, undefined, moduleFile(program, directory)) });

/** Opens the program's data, and then fills the queues that the compute thread sends. */
async function serveData(): Promise<void> {
  const loaded = await loadProgram(program, directory);
  const data = await ProgramData.open(loaded, { ...context, parameters: parseParameters(loaded, given) });
  const { example, samples } = data;
  post({ kind: 'opened', example: example && withoutInput(example), samples });
  port.on('message', (order: ToData) => {
    const { kind, wanted, place, queue } = order;
    const batches = kind === 'training' ? data.training(wanted, place) : data.validationData(wanted, place);
    void writeBatches(queue, batches, failed);
  });
}

/** Before the first batch is there, Node has found nothing left to wait for. */
process.once('beforeExit', () =>
  failed(new ProgramError('threw', 'data of the training program waits for a promise that never settles')),
);
serveData().catch(failed);

/** Leaves out the numbers of x, which may be large. The graph needs only those of a single sample. */
function withoutInput(example: Example): Example {
  return example.isElement === true ? example : { ...example, x: new Float32Array() };
}
