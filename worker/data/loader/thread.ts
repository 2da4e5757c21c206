import { setImmediate } from 'node:timers/promises';
import { workerData } from 'node:worker_threads';
import { withMathRandom } from '../../engine/seeded-random.ts';
import { textOf } from '../../errors/program-error.ts';
import { serveCalls } from '../../io/thread-calls.ts';
import { writeOutputDirectly } from '../../io/thread-output.ts';
import type { Dataset, IndexedDataset } from '../../program/define.ts';
import { loadProgram } from '../../program/load.ts';
import { parseParameters } from '../../program/parameters.ts';
import type { OpenRequest } from '../messages.ts';
import type { SkippedSample } from '../sample-error.ts';
import type { DataPart } from '../samples.ts';
import { createScope, withScope } from '../scope.ts';
import { dataContextOf } from '../source.ts';
import { loadChunk } from './chunk.ts';
import type { LoaderRequest, LoaderResponse } from './pool.ts';

writeOutputDirectly(process.env);
const { program: source, directory, rawParameters, context } = workerData as OpenRequest;
const program = await loadProgram(source, directory, context.seed);
const parameters = parseParameters(program, rawParameters);
const datasets = new Map<DataPart, IndexedDataset>();
let opened: Promise<Record<'training' | 'validation', Dataset | undefined>> | undefined;

async function respond(request: LoaderRequest): Promise<LoaderResponse> {
  if (request.kind === 'load') {
    const skipped: SkippedSample[] = [];
    const skip = ({ file, position, message }: SkippedSample) => void skipped.push({ file, position, message });
    return { batch: await loadChunk(datasets.get(request.chunk.part) as IndexedDataset, request.chunk, skip), skipped };
  }
  const { part, numSamples, draw, shared, classes } = request;
  // Opening the dataset may skip bad samples. Do not report those samples here, because the main data thread has opened
  // the same dataset and has already reported them.
  const call = async (owner: typeof program | typeof program.validation, numbers: typeof draw.stream) => {
    const open = () => owner?.data(dataContextOf({ ...context, parameters }));
    const scope = { ...createScope(Infinity), shared, classes };
    return (await withScope(scope, () => withMathRandom(context.seed, numbers, open))).value;
  };
  // As on the main data thread, `data` runs first, because `validation.data` may use what it has computed.
  const openBoth = async () => {
    const training = await call(program, 'data');
    const drawn = await Array.fromAsync(draw.calls, (stream) => call(program.validation, stream));
    return { training, validation: drawn[draw.calls.lastIndexOf(draw.stream)] };
  };
  const { training, validation } = await (opened ??= openBoth());
  const dataset = part === 'data' ? training : (validation ?? (await call(program.validation, draw.stream)));
  if (dataset?.numSamples !== numSamples)
    return { error: `${part} returned ${numSamples} samples first, and then ${dataset?.numSamples}` };
  datasets.set(part, dataset as IndexedDataset);
  return {};
}

let turn = Promise.resolve();

async function serve(request: LoaderRequest): Promise<LoaderResponse> {
  // Yield to the event loop before each request. Otherwise the finalizers that free decoded images would never run.
  turn = turn.then(() => setImmediate());
  await turn;
  return await respond(request).catch((error: unknown): LoaderResponse => ({ error: textOf(error) }));
}

serveCalls(serve, ({ batch }) => batch?.feeds.map(({ buffer }) => buffer as ArrayBuffer) ?? []);
