import { type BenchDocument } from '../document.ts';
import { machineWith } from '../gpu-machine.ts';
import { type Model, sourceOf } from '../models.ts';
import { onSharedGpu } from '../shared-gpu.ts';
import type { Asked } from './train-measure.ts';
import { trainApart, trainWorld, type WorldAsked } from './train-world.ts';
import { compareWorld, summaryOfWorld } from './train-world-summary.ts';

type Summary = ReturnType<typeof summaryOfWorld> & { alone: ReturnType<typeof compareWorld> };

/**
 * Times a baseline without communication, then a distributed run, and prints both. The baseline uses one process if
 * each rank has its own GPU, and otherwise one per rank to reproduce hardware contention. Sets exit code 1 if the ranks
 * finish with different weights.
 */
export async function runWorld(
  model: Model,
  asked: Asked,
  { world, channels, isGpuShared, json }: { world: number; channels: number; isGpuShared: boolean; json: boolean },
): Promise<void> {
  const { engine } = asked;
  if (engine === 'stock' || engine === 'stock-node') {
    throw new RangeError(`--engine ${engine} does not support distributed training; omit --world-size`);
  }
  if (asked.isProfiling) throw new RangeError('--profile supports only one process; omit --world-size');
  const request: WorldAsked = { ...asked, engine, source: sourceOf(model), world, channels, isGpuShared };
  const summary = await (isGpuShared
    ? onSharedGpu(world, process.env, (env) => measure(request, env))
    : measure(request, process.env));
  if (json) console.log(JSON.stringify(await documentOf(model, request, summary)));
  else printSummary(model, request, summary);
  if (summary.identical) return;
  console.error('the ranks finished with different weights, which indicates a bug in the all-reduce or the engine');
  process.exitCode = 1;
}

async function measure(asked: WorldAsked, env: NodeJS.ProcessEnv): Promise<Summary> {
  const processes = asked.device === 'gpu' && !asked.isGpuShared ? 1 : asked.world;
  const apart = await trainApart(asked, processes, env);
  const summary = summaryOfWorld(await trainWorld(asked, env), asked);
  const alone = apart.map((each) => summaryOfWorld(each, { ...asked, world: 1 }));
  return { ...summary, alone: compareWorld(summary, alone) };
}

async function documentOf({ name: model }: Model, asked: WorldAsked, summary: Summary): Promise<BenchDocument<object>> {
  const { batchSize: batch, world, channels, engine, device, precision, isBatchResident: residentBatch } = asked;
  const { isGpuShared: sharedGpu, parameters, seed, warmupSteps, steps } = asked;
  const settings = { model, batch, world, sharedGpu, channels, engine, device, precision, residentBatch };
  return {
    bench: 'train-world',
    settings: { ...settings, parameters, seed, warmupSteps },
    machine: await machineWith(device),
    repeats: steps,
    results: [{ ...settings, ...summary }],
  };
}

function printSummary({ name }: Model, asked: WorldAsked, summary: Summary): void {
  const { batchSize, world, channels, engine, device, precision, steps } = asked;
  const mib = (bytes: number | null) => (bytes === null ? 'not' : `${(bytes / 2 ** 20).toFixed(1)} MiB`);
  const ms = (seconds: number) => `${(1000 * seconds).toPrecision(4)} ms`;
  const { alone } = summary;
  console.log(`
${name}, batch ${batchSize} a rank, ${world} ranks with ${channels} channel(s) each, engine ${engine} on the ${device} in ${precision}, median of ${steps} steps, slowest rank
  step     ${ms(summary.stepSeconds)}, of which ${ms(summary.exposedCommunicationSeconds)} waiting for sums; ${ms(summary.windowSeconds)} a step over all
  samples  ${summary.samplesPerSecond.toPrecision(4)} a second
  alone    ${ms(alone.stepSeconds)} a step of ${alone.processes} process(es) without exchange: ${alone.stepRatio.toFixed(3)} times the step, ${alone.speedRatio.toFixed(3)} times the samples
  sums     ${(summary.allReducedBytes / 2 ** 20).toFixed(2)} MiB a step
  memory   ${mib(summary.predictedPeakBytes)} predicted, ${mib(summary.measuredPeakBytes)} measured`);
  for (const { rank, stepSeconds, exposedSeconds, allocatorPeakBytes, weightsDigest } of summary.ranks) {
    const times = `${ms(stepSeconds)}, ${ms(exposedSeconds)} waiting`;
    console.log(`  rank ${rank}   ${times}, ${mib(allocatorPeakBytes)} by the allocator, weights ${weightsDigest}`);
  }
  console.log(`  weights  ${summary.identical ? `identical on all ${world} ranks` : 'DIFFER between ranks'}`);
}
