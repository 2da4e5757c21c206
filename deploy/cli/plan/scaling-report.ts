import { formatBytes, formatSeconds } from '@hayate/worker/format.ts';
import type { Scaling } from '@hayate/worker/inspect/prediction.ts';
import { causes } from '../delay-causes.ts';
import { count, table } from '../format.ts';

type PredictedWorld = Scaling['worlds'][number];
type PredictedBucket = PredictedWorld['buckets'][number];

/**
 * A prediction for people: a row for each number of workers; and where there is only one, what is exchanged when.
 * @param one what exchanges gradients: a worker, or a rank where workers have several
 */
export function scalingLines(scaling: Scaling, batchSize: number, one: 'worker' | 'rank'): string[] {
  const { options, computeSeconds, gradientBytes, gradientAccumulationSteps, worlds } = scaling;
  const { bitsPerSecond, latencySeconds, stepSeconds } = options;
  const source = stepSeconds === undefined ? 'measured on this machine' : 'as --step-ms says';
  const rate = `${Number((bitsPerSecond / 1e9).toPrecision(3))} Gbit/s`;
  const [only, ...others] = worlds;
  return [
    `  How long a step would take with other numbers of ${one}s. Each ${one} computes ${count(batchSize, 'sample')} in ${formatSeconds(computeSeconds)},`,
    `  ${source}, and exchanges ${formatBytes(gradientBytes)} of gradients over a link of ${rate} and ${formatSeconds(latencySeconds)} latency.`,
    ...(gradientAccumulationSteps === 1
      ? []
      : [`  One of ${gradientAccumulationSteps} steps exchanges gradients; times are those of that step.`]),
    ...(one === 'worker' ? [] : ['  Ranks of one worker share its link.']),
    '',
    ...table([
      [`${one}s`, 'step', 'of it waiting', 'shortest possible', 'ratio', 'samples/s', 'most of the difference'],
      ...worlds.map((world) => [
        world.worldSize.toLocaleString('en'),
        formatSeconds(world.seconds),
        formatSeconds(world.waitedSeconds),
        formatSeconds(world.shortestSeconds),
        (world.seconds / world.shortestSeconds).toFixed(2),
        Math.round(samplesPerSecond(scaling, world, batchSize)).toLocaleString('en'),
        world.cause === undefined ? '' : causes[world.cause],
      ]),
    ]),
    '',
    '  Over this link no step can be shorter than the shortest possible, whatever is exchanged first.',
    ...(only === undefined || only.worldSize === 1 || others.length > 0 ? [] : ['', ...allReduceLines(scaling, only)]),
  ];
}

/** On average over steps that exchange gradients and steps that do not. */
function samplesPerSecond(scaling: Scaling, { worldSize, seconds }: PredictedWorld, batchSize: number): number {
  const { gradientAccumulationSteps, computeSeconds } = scaling;
  return (
    (worldSize * batchSize * gradientAccumulationSteps) / (seconds + (gradientAccumulationSteps - 1) * computeSeconds)
  );
}

/** When each bucket is exchanged, and how. */
function allReduceLines({ layerOf }: Scaling, world: PredictedWorld): string[] {
  const { buckets, fifoSeconds, serialSeconds } = world;
  return [
    '  What is exchanged in a step, in this order; times count from the beginning of the backward pass:',
    '',
    ...table([
      ['gradients of', 'size', 'ready at', 'exchanged', 'waited for', 'how'],
      ...buckets.map((sent) => [
        layersOf(sent, layerOf),
        formatBytes(4 * sent.bucket.elements),
        formatSeconds(sent.readySeconds),
        `${formatSeconds(sent.startSeconds)} to ${formatSeconds(sent.endSeconds)}`,
        sent.waitedSeconds === 0 ? '' : formatSeconds(sent.waitedSeconds),
        `${sent.bucket.collective}: ${withoutSize(sent.bucket.reason)}`,
      ]),
    ]),
    '',
    `  A step would take ${formatSeconds(fifoSeconds)} if gradients left in the order in which they are ready,`,
    `  and ${formatSeconds(serialSeconds)} if they were exchanged between the backward and the next forward pass.`,
  ];
}

/** The size has a column of its own. */
function withoutSize(reason: string): string {
  return reason.replace(/^.* ranks: /, '');
}

function layersOf({ bucket }: PredictedBucket, layerOf: readonly number[]): string {
  const last = Math.max(...bucket.parts.map(({ variable }) => layerOf[variable] ?? 0));
  return last === bucket.layer ? `layer ${last}` : `layers ${bucket.layer}–${last}`;
}

/** A prediction for programs. */
export function scalingEvents({ worlds }: Scaling): object[] {
  return worlds.map(({ buckets, worldSize, ...times }) => {
    return {
      worldSize,
      ...times,
      ratio: times.seconds / times.shortestSeconds,
      buckets: buckets.map(({ bucket, ...when }) => {
        const { id, layer, elements, collective, reason } = bucket;
        return { id, layer, bytes: 4 * elements, collective, reason, ...when };
      }),
    };
  });
}
