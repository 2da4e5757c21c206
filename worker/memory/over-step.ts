import { z } from 'zod';
import type { Graph, Node } from '../graph/graph.ts';
import type { Plan } from './plan.ts';

/** More points than a chart can show. */
const maxPoints = 240;

const passes: Readonly<Record<Node['role'], string>> = {
  forward: 'forward pass',
  inputGradient: 'input gradient',
  weightGradient: 'weight gradient',
};

/** As in `conv2d1`, from layer 1 on. */
export function layerNames({ variables, layerCount }: Pick<Graph, 'variables' | 'layerCount'>): string[] {
  return Array.from({ length: layerCount }, (_, at) => {
    const first = variables.find(({ layer }) => layer === at + 1);
    return first?.name.split('/')[0] ?? '';
  });
}

/** The bytes that a planned step needs from its first event to its last, thinned so that no high point is lost. */
export function memoryOverStep({ steady, peak }: Plan, graph: Graph): Omit<StepMemory, 'stockPeakBytes'> {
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
  const backward = events.findIndex((_, at) => (nodeAt(at)?.role ?? 'forward') !== 'forward');
  const worst = nodeAt(peak.event);
  const layer = worst && layerNames(graph)[worst.layer - 1];
  return {
    bytes,
    forward: Math.floor((backward === -1 ? events.length : backward) / perPoint),
    peakIn: worst === undefined || !layer ? '' : `${passes[worst.role]} of ${layer}`,
  };
}

/** How much memory a step needs while it runs, by plan. */
export const stepMemory = z.object({
  /** Bytes in use from the first kernel of a step to the last. */
  bytes: z.array(z.number()).max(1000),
  /** How many of these belong to the forward pass. */
  forward: z.int().min(0),
  /** What needs the most, as in `input gradient of conv2d2`; empty if that is no layer. */
  peakIn: z.string(),
  /** What TensorFlow.js alone would need at its worst; 0 where it cannot train the program. */
  stockPeakBytes: z.number(),
});
export type StepMemory = z.output<typeof stepMemory>;
