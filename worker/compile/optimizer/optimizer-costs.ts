import type { Bucket } from '../../communication/types.ts';
import { formatBytes } from '../../format.ts';
import type { Graph } from '../../graph/graph.ts';
import type { OptimizerOptions } from '../../program/define.ts';

interface Planned {
  optimizer: OptimizerOptions;
  graph: Graph;
  buckets: readonly Bucket[];
  /** How much higher the peak is because updates wait for the norm of all gradients. */
  moreBytes: number;
}

/** What settings of the optimizer cost in time or memory, in sentences for people. */
export function optimizerCosts({ optimizer, graph, buckets, moreBytes }: Planned): string[] {
  const { kind, clip = {}, gradientAccumulationSteps = 1 } = optimizer;
  const costs: string[] = [];
  const isAlone = buckets.length === 0;
  if ('globalNorm' in clip) {
    const wait = isAlone
      ? 'all gradients are kept until the end of a step'
      : 'no weight is updated before the sums of all gradients are there, so the next step waits for the last of them';
    costs.push(`clip.globalNorm: ${wait}${moreBytes > 0 ? `: ${formatBytes(moreBytes)} more at the peak` : ''}`);
  }
  const reason = kind === 'lamb' ? 'lamb' : 'norm' in clip ? 'clip.norm' : undefined;
  const divided = new Set(
    buckets.flatMap(({ parts }) => parts.flatMap(({ first, variable }) => (first > 0 ? variable : []))),
  );
  if (reason !== undefined && divided.size > 0 && !('globalNorm' in clip)) {
    const names = graph.variables.flatMap(({ index, name }) => (divided.has(index) ? name : []));
    costs.push(`${reason}: ${names.join(', ')} can be updated only when the sums of all its parts are there`);
  }
  if (gradientAccumulationSteps > 1) {
    const accumulated = graph.variables.filter((variable) => variable.kind === 'accumulated');
    const bytes = accumulated.reduce((sum, { value }) => sum + (graph.values[value]?.bytes ?? 0), 0);
    const exchange = isAlone ? 'weights are updated' : 'gradients are exchanged and weights updated';
    costs.push(
      `gradientAccumulationSteps: ${exchange} every ${gradientAccumulationSteps} steps; ${formatBytes(bytes)} hold gradients meanwhile`,
    );
  }
  return costs;
}
