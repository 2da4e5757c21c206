/**
 * `npm run bench -- memory`: compares the predicted and measured memory of a training step in Hayate and in stock
 * TensorFlow.js.
 */
import { parseArgs } from 'node:util';
import { buildTraining, type CompiledTraining } from '../../worker/compile/build.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { slotNamesOf } from '../../worker/engine/updates.ts';
import type { Node, Value } from '../../worker/graph/graph.ts';
import { describeEvent } from '../../worker/memory/explain.ts';
import { planStep } from '../../worker/memory/plan.ts';
import { type BenchDocument, integerOption, median, thisMachine } from './document.ts';
import { chosenModels, type Model, maxWasmBytes, modelOptions, trainingOf } from './models.ts';
import { runStock } from './stock-run.ts';
import { trainSingleRank } from './train/single-rank.ts';

interface Settings {
  models: readonly Model[];
  values: Parameters<typeof trainingOf>[1];
  repeats: number;
  /** Computes the memory plan without training. */
  planOnly: boolean;
  json: boolean;
}

interface Result {
  model: string;
  batch: number;
  engine: string;
  optimizer: string;
  /** The measured peak of TensorFlow.js's tape and optimizer; null if training was skipped or might not fit. */
  stockLedgerPeakBytes: number | null;
  plannedWithoutRecyclingBytes: number;
  plannedPeakBytes: number;
  /** Excludes kernel scratch buffers, such as those of WASM convolutions. */
  plannedWithoutTemporariesBytes: number;
  ledgerPeakBytes: number | null;
  /** Whether memory use matched the plan after every event and at the peak; null if training was skipped. */
  predictionExact: boolean | null;
  measured: { stockStepSeconds: number | null; stepSeconds: number | null };
  planSeconds: number;
  peakOp: string;
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const settings = parse(argv);
  const results: Result[] = [];
  for (const model of settings.models) results.push(await measure(model, settings));
  if (settings.json) printDocument(settings, results);
  else for (const result of results) printResult(result);
  if (results.some(({ predictionExact }) => predictionExact === false)) process.exitCode = 1;
}

function parse(argv: string[]): Settings {
  const { values } = parseArgs({
    args: argv,
    options: {
      ...modelOptions,
      repeats: { type: 'string', default: '3' },
      'plan-only': { type: 'boolean', default: false },
      json: { type: 'boolean', default: false },
    },
  });
  return {
    models: chosenModels(values),
    values,
    repeats: integerOption('repeats', values.repeats, 1, 1000),
    planOnly: values['plan-only'],
    json: values.json,
  };
}

async function measure(model: Model, { values, repeats, planOnly }: Settings): Promise<Result> {
  const options = await trainingOf(model, values);
  const engine = await openEngine('wasm');
  const request = { ...options, recycling: true, engine };
  const started = performance.now();
  const training = await buildTraining(request);
  const planSeconds = (performance.now() - started) / 1000;
  const withoutRecycling = await buildTraining({ ...request, recycling: false });
  const { peak, steady } = training.plan;
  const ours = planOnly || peak.bytes > maxWasmBytes ? undefined : await trainSingleRank(training, repeats);
  // TensorFlow.js keeps more tensors than a plan without recycling, because its kernels are not fused.
  const mayStockFit = 2 * withoutRecycling.plan.peak.bytes <= maxWasmBytes;
  const stock = planOnly || !mayStockFit ? undefined : await runStock({ ...options, steps: repeats });
  return {
    model: model.name,
    batch: options.batchSize,
    engine: engine.name,
    optimizer: training.optimizer.kind,
    plannedWithoutRecyclingBytes: withoutRecycling.plan.peak.bytes,
    stockLedgerPeakBytes: stock?.peakBytes ?? null,
    plannedPeakBytes: peak.bytes,
    plannedWithoutTemporariesBytes: withoutTemporaries(training),
    ledgerPeakBytes: ours?.peakBytes ?? null,
    predictionExact: ours === undefined ? null : ours.exact && ours.peakBytes === peak.bytes,
    measured: {
      stockStepSeconds: stock === undefined ? null : median(stock.seconds),
      stepSeconds: ours === undefined ? null : median(ours.seconds),
    },
    planSeconds,
    peakOp: describeEvent(training.graph, steady.events[peak.event]),
  };
}

function withoutTemporaries({ graph, buckets, optimizer }: CompiledTraining): number {
  const nodeBytes = ({ outputs }: Node) => outputs.reduce((sum, id) => sum + (graph.values[id] as Value).bytes, 0);
  const optimizerSlots = slotNamesOf(optimizer).length;
  return planStep({ graph, nodeBytes, buckets, optimizerSlots, recycling: true }).peak.bytes;
}

function printDocument({ models, values, repeats, planOnly }: Settings, results: readonly Result[]): void {
  const document: BenchDocument<Result> = {
    bench: 'memory',
    settings: { models: models.map(({ name }) => name), batch: values.batch ?? null, engine: 'wasm', planOnly },
    machine: thisMachine(),
    repeats,
    results,
  };
  console.log(JSON.stringify(document));
}

function printResult(result: Result): void {
  const { model, batch, optimizer, engine, plannedPeakBytes: planned } = result;
  const { stockStepSeconds, stepSeconds } = result.measured;
  const mib = (bytes: number | null) =>
    (bytes === null ? 'not run' : `${(bytes / 2 ** 20).toFixed(1)} MiB`).padStart(12);
  const ms = (seconds: number | null) => (seconds === null ? 'not run' : `${(1000 * seconds).toFixed(0)} ms`);
  console.log(`
${model}, batch ${batch}, ${optimizer}, engine ${engine}
  stock TensorFlow.js                measured ${mib(result.stockLedgerPeakBytes)}
  planned             ${mib(planned)}   measured ${mib(result.ledgerPeakBytes)}
  without recycling   ${mib(result.plannedWithoutRecyclingBytes)}
  without temporaries ${mib(result.plannedWithoutTemporariesBytes)}
  prediction          ${describePrediction(result.predictionExact)}
  peak at             ${result.peakOp}
  step                ${ms(stepSeconds)}, stock ${ms(stockStepSeconds)}; planned in ${ms(result.planSeconds)}`);
}

function describePrediction(exact: boolean | null): string {
  if (exact === null) return 'not measured';
  return exact ? 'matches the measured bytes after every event' : 'WRONG: see above';
}
