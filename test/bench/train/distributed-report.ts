import { type BenchDocument, machineWith } from '../document.ts';
import type { Model } from '../models.ts';
import { onSharedGpu } from '../shared-gpu.ts';
import { type DistributedOptions, trainDistributed, trainIndependent } from './distributed.ts';
import { compareWithBaseline, summarizeRanks } from './distributed-summary.ts';
import type { TrainOptions } from './train-measure.ts';

type Summary = ReturnType<typeof summarizeRanks> & { baseline: ReturnType<typeof compareWithBaseline> };

/**
 * Times a baseline without communication, then a distributed run, and prints both. The baseline uses one process if
 * each rank has its own GPU, and otherwise one per rank to reproduce hardware contention. Sets exit code 1 if the ranks
 * finish with different weights.
 */
export async function runDistributed(
  model: Model,
  options: TrainOptions,
  {
    json,
    ...group
  }: Pick<DistributedOptions, 'worldSize' | 'channels' | 'isGpuShared' | 'gradientPrecision'> & { json: boolean },
): Promise<void> {
  const { engine } = options;
  if (engine === 'stock') {
    throw new RangeError(`--engine ${engine} does not support distributed training; omit --world-size`);
  }
  if (options.isProfiling) throw new RangeError('--profile supports only one process; omit --world-size');
  if (options.pause) throw new RangeError('--pause supports only one process; omit --world-size');
  const request: DistributedOptions = { ...options, engine, source: model.source, ...group };
  const summary = await (group.isGpuShared
    ? onSharedGpu(group.worldSize, process.env, (env) => measure(request, env))
    : measure(request, process.env));
  if (json) console.log(JSON.stringify(await documentOf(model, request, summary)));
  else printSummary(model, request, summary);
  if (summary.identical) return;
  console.error('the ranks finished with different weights, which indicates a bug in the all-reduce or the engine');
  process.exitCode = 1;
}

async function measure(options: DistributedOptions, env: NodeJS.ProcessEnv): Promise<Summary> {
  const processes = options.device === 'gpu' && !options.isGpuShared ? 1 : options.worldSize;
  const independent = await trainIndependent(options, processes, env);
  const summary = summarizeRanks(await trainDistributed(options, env), options);
  const baseline = independent.map((each) => summarizeRanks(each, { ...options, worldSize: 1 }));
  return { ...summary, baseline: compareWithBaseline(summary, baseline) };
}

async function documentOf(
  { name: model }: Model,
  options: DistributedOptions,
  summary: Summary,
): Promise<BenchDocument<object>> {
  const { batchSize: batch, worldSize, channels, engine, device, precision, isBatchResident: residentBatch } = options;
  const { isGpuShared: sharedGpu, parameters, seed, warmupSteps, steps, gradientPrecision, deterministic } = options;
  const settings = { model, batch, worldSize, sharedGpu, channels, engine, device, precision, residentBatch };
  return {
    bench: 'train-distributed',
    settings: { ...settings, parameters, seed, warmupSteps, gradientPrecision, deterministic },
    machine: await machineWith(device),
    repeats: steps,
    results: [{ ...settings, ...summary }],
  };
}

function printSummary({ name }: Model, options: DistributedOptions, summary: Summary): void {
  const { batchSize, worldSize, channels, engine, device, precision, steps } = options;
  const mib = (bytes: number | null) => (bytes === null ? 'not' : `${(bytes / 2 ** 20).toFixed(1)} MiB`);
  const ms = (seconds: number) => `${(1000 * seconds).toPrecision(4)} ms`;
  const { baseline } = summary;
  console.log(`
${name}, batch ${batchSize} per rank, ${worldSize} ranks with ${channels} channel(s) each, engine ${engine} on the ${device} in ${precision}, median of ${steps} steps, slowest rank
  step     ${ms(summary.stepSeconds)}, of which ${ms(summary.exposedCommunicationSeconds)} exposed communication; ${ms(summary.windowSeconds)} per step on average
  samples  ${summary.samplesPerSecond.toPrecision(4)} per second
  baseline ${ms(baseline.stepSeconds)} per step in ${baseline.processes} process(es) without all-reduce: step time × ${baseline.stepRatio.toFixed(3)}, throughput × ${baseline.speedRatio.toFixed(3)}
  reduced  ${(summary.allReducedBytes / 2 ** 20).toFixed(2)} MiB per step
  memory   ${mib(summary.predictedPeakBytes)} predicted, ${mib(summary.measuredPeakBytes)} measured`);
  for (const { rank, stepSeconds, exposedSeconds, allocatorPeakBytes, weightsDigest } of summary.ranks) {
    const times = `${ms(stepSeconds)}, ${ms(exposedSeconds)} exposed`;
    console.log(`  rank ${rank}   ${times}, ${mib(allocatorPeakBytes)} by the allocator, weights ${weightsDigest}`);
  }
  console.log(`  weights  ${summary.identical ? `identical on all ${worldSize} ranks` : 'DIFFER between ranks'}`);
}
