/* The output of `hayate plan --compare`. */
import { podResourcesOf } from '@hayate/crds/pod-resources.ts';
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { formatBitRate, formatBytes, formatCount, formatRate, formatSeconds } from '@hayate/worker/format.ts';
import type { Change, Comparison, EstimatedAlternative, Figures } from '@hayate/worker/inspect/prediction.ts';
import { memoryRequest, table } from '../format.ts';
import { formatHours, hoursOf, nominalSteps } from './cost.ts';

type Spec = Pick<TrainingJobSpec, 'workers' | 'training' | 'checkpoint'>;

const ownName = 'as written';

/** The values of `--set` that make a change to a job. */
export function overridesOf(change: Change, { workers }: Spec): string[] {
  const { replicas, podMemoryGib, parameters = {} } = change;
  const lowersMinimum = replicas !== undefined && replicas < (workers.minReplicas ?? 0);
  const fields = {
    'workers.replicas': replicas,
    'workers.minReplicas': lowersMinimum ? replicas : undefined,
    ...(podMemoryGib && memoryFields(`${podMemoryGib}Gi`, workers)),
    'memory.sharding': change.sharding,
    'memory.offloading': change.offloading,
    'communication.gradientPrecision': change.gradientPrecision,
    'communication.quantization': change.quantization,
    'training.precision': change.precision,
    'training.globalBatchSize': change.globalBatchSize,
    'training.microBatchSize': change.microBatchSize,
    ...Object.fromEntries(Object.entries(parameters).map(([name, value]) => [`training.parameters.${name}`, value])),
  };
  return Object.entries(fields)
    .filter(([, value]) => value !== undefined)
    .map(([field, value]) => `${field}=${typeof value === 'string' ? value : JSON.stringify(value)}`);
}

function memoryFields(memory: string, { template }: Spec['workers']): Record<string, string> {
  const [container] = (template?.spec?.containers ?? []) as { resources?: { limits?: { memory?: unknown } } }[];
  const path = 'workers.template.spec.containers[0]';
  return {
    ...(container === undefined && { [`${path}.name`]: defaultWorkerName }),
    [`${path}.resources.requests.memory`]: memory,
    ...(container?.resources?.limits?.memory !== undefined && { [`${path}.resources.limits.memory`]: memory }),
  };
}

/** An alternative as `--json` gives it. */
export function alternativeEvent({ change, ...estimated }: EstimatedAlternative, spec: Spec) {
  return { ...estimated, set: overridesOf(change, spec) };
}

/** The tokens, or else the samples, that a rank trains in a second. */
function rateOf({ globalBatchSize, sequenceLength = 1, stepSeconds, ranks }: Figures): number {
  return (globalBatchSize * sequenceLength) / stepSeconds / ranks;
}

/** The hours of all ranks for as many samples as the job has as it is written. */
function rankHoursOf(figures: Figures, samples: number): number {
  return hoursOf(figures.ranks, (samples / figures.globalBatchSize) * figures.stepSeconds);
}

/** The memory that a row's pod needs. A change that raises the request names it with a margin. */
function podBytesOf({ podHostBytes, change }: Figures & { change?: Change }): number {
  return change?.podMemoryGib === undefined ? podHostBytes : change.podMemoryGib * 2 ** 30;
}

export function comparisonLines(comparison: Comparison, spec: Spec): string[] {
  const { name, device, steps = nominalSteps, bitsPerSecond, tables, warnings } = comparison;
  const samples = steps * spec.training.globalBatchSize;
  const { memoryBytes: declaredBytes = Infinity } = podResourcesOf(spec);
  const exceedsPod = ({ podHostBytes, change }: Figures & { change?: Change }) =>
    change?.podMemoryGib === undefined && podHostBytes > declaredBytes;
  const rows = tables.flatMap(({ gpu, own, alternatives }) => {
    const model = gpu === undefined ? [] : [gpu.name.toUpperCase()];
    return [
      { model, figures: own, change: own ? ownName : `${ownName}: does not fit` },
      ...alternatives.map((each) => ({
        model,
        figures: each,
        change: `${each.name}${each.changesResult ? ' *' : ''}`,
      })),
    ];
  });
  const rank = device === 'gpu' ? 'GPU' : 'rank';
  const unit = rows.some(({ figures }) => figures?.sequenceLength !== undefined) ? 'tokens' : 'samples';
  const titles = ['step', `${unit}/s/${rank}`, `${rank} memory`, 'pod memory', `${rank} hours`];
  const cellsOf = (figures: Figures) => [
    formatSeconds(figures.stepSeconds),
    formatRate(rateOf(figures)),
    formatBytes(figures.peakBytes),
    `${exceedsPod(figures) ? '! ' : ''}${memoryRequest(podBytesOf(figures))}`,
    formatHours(rankHoursOf(figures, samples)),
  ];
  const cells = rows.map(({ model, figures, change }) => [
    ...model,
    ...(figures ? cellsOf(figures) : titles.map(() => '')),
    change,
  ]);
  const isAssumed = tables.some(({ gpu }) => gpu?.isAssumed);
  const network = `${formatBitRate(bitsPerSecond)} per node`;
  return [
    `${name}, estimated for ${formatCount(samples, 'sample')} at ${network}:`,
    ...table([[...rows[0]!.model.map(() => 'GPU'), ...titles, 'change'], ...cells]),
    ...(rows.some(({ change }) => change.endsWith('*')) ? ['  * changes the result of training'] : []),
    ...(rows.some(({ figures }) => figures && exceedsPod(figures))
      ? [`  ! more than the ${formatBytes(declaredBytes)} of workers.template`]
      : []),
    ...(isAssumed ? ['  The GPU is assumed; name yours with --gpu.'] : []),
    ...warnings.map((warning) => `  warning: ${warning}`),
  ];
}

export function comparisonEvent(comparison: Comparison, spec: Spec): object {
  const { name, device, steps, bitsPerSecond, tables, warnings } = comparison;
  const costOf = (figures: Figures) => ({
    ...(figures.sequenceLength !== undefined && { tokensPerSecondPerRank: rateOf(figures) }),
    ...(steps !== undefined &&
      device === 'gpu' && { gpuHours: rankHoursOf(figures, steps * spec.training.globalBatchSize) }),
  });
  const rows = tables.flatMap(({ gpu, own, alternatives }) =>
    [
      { name: ownName, set: [], changesResult: false, fits: own !== undefined, ...own, ...(own && costOf(own)) },
      ...alternatives.map((each) => ({ ...alternativeEvent(each, spec), fits: true, ...costOf(each) })),
    ].map((row) => ({ gpu: gpu?.name, ...row })),
  );
  return { event: 'compared', job: name, bitsPerSecond, rows, warnings };
}
