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

/** Names such as `conv2d1`, starting at layer 1. */
export function layerNames({ variables, layerCount }: Pick<Graph, 'variables' | 'layerCount'>): string[] {
  const byLayer = Map.groupBy(variables, ({ layer }) => layer);
  return Array.from({ length: layerCount }, (_, at) => byLayer.get(at + 1)?.[0]?.name.split('/')[0] ?? '');
}

/** Planned live bytes over the course of a step, downsampled by maximum so that peaks are preserved. */
export function memoryProfile({ steady, peak }: Plan, graph: Graph): Omit<StepMemory, 'stockPeakBytes'> {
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

/** The planned memory profile of a step. */
export const stepMemory = z.object({
  /** Bytes in use from the first kernel of a step to the last. */
  bytes: z.array(z.number()).max(1000),
  /** Number of points that belong to the forward pass. */
  forward: z.int().min(0),
  /** Location of the peak, such as `input gradient of conv2d2`. Empty if it is not in a layer. */
  peakIn: z.string(),
  /** Peak memory of stock TensorFlow.js, or 0 if it cannot train the program. */
  stockPeakBytes: z.number(),
});
export type StepMemory = z.output<typeof stepMemory>;
