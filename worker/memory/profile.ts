import { z } from 'zod';
import type { Graph, Node } from '../graph/graph.ts';
import type { Plan } from './plan.ts';

/** A profile has at most this many points, which is enough for a chart. */
const maxPoints = 240;

const passes: Readonly<Record<Node['role'], string>> = {
  forward: 'forward pass',
  inputGradient: 'input gradient',
  weightGradient: 'weight gradient',
  backward: 'backward pass',
  update: 'update',
  copy: 'communication',
};

/** Returns the name of each layer, such as `conv2d1`. Index 0 holds the name of layer 1. */
export function layerNames({ variables, layerCount }: Pick<Graph, 'variables' | 'layerCount'>): string[] {
  const byLayer = Map.groupBy(variables, ({ layer }) => layer);
  return Array.from({ length: layerCount }, (_, at) => byLayer.get(at + 1)?.[0]?.name.split('/')[0] ?? '');
}

/** Returns the planned memory use during a step as a curve. Downsampling takes maxima, so that no peak is lost. */
export function memoryProfile({ steady, peak }: Plan, graph: Graph): StepMemory {
  const { events, liveBytes } = steady;
  const perPoint = Math.ceil(events.length / maxPoints);
  const needed = liveBytes.map((bytes, at) => (at === peak.event ? peak.bytes : bytes));
  const bytes = Array.from({ length: Math.ceil(needed.length / perPoint) }, (_, point) =>
    Math.max(...needed.slice(point * perPoint, (point + 1) * perPoint)),
  );
  const nodeAt = (at: number): Node | undefined => {
    const event = events[at];
    return event?.kind === 'run' ? graph.nodes[event.node] : undefined;
  };
  const backward = events.findIndex((_, at) => !['forward', 'update', 'copy'].includes(nodeAt(at)?.role ?? 'forward'));
  const worst = nodeAt(peak.event);
  const layer = worst && layerNames(graph)[worst.layer - 1];
  return {
    bytes,
    forward: Math.floor((backward === -1 ? events.length : backward) / perPoint),
    peakIn: worst === undefined || !layer ? '' : `${passes[worst.role]} of ${layer}`,
  };
}

export const stepMemory = z.object({
  /** The bytes in use at successive points of a step, from the first kernel to the last kernel. */
  bytes: z.array(z.number()).max(1000),
  /** The number of entries in `bytes` that belong to the forward pass. */
  forward: z.int().min(0),
  /** Where the peak memory use occurs, such as `input gradient of conv2d2`. Empty if it occurs outside any layer. */
  peakIn: z.string(),
});
export type StepMemory = z.output<typeof stepMemory>;
