import type { Algorithm } from '../engine/convolutions.ts';
import type { Plan } from './plan.ts';

export type Candidate = Omit<Algorithm, 'number'>;

export interface WorkspaceRequest {
  /** Planned without workspaces. */
  plan: Pick<Plan, 'steady' | 'baseBytes' | 'peak'>;
  /** Peak bytes that a node allocates while it runs, excluding its workspace. */
  nodeBytes: (node: number) => number;
  /** Candidate algorithms by node id. */
  algorithms: ReadonlyMap<number, readonly Candidate[]>;
}

export interface Workspaces {
  /** The chosen workspace size by node id. */
  workspaceBytes: ReadonlyMap<number, number>;
  /** Total time of all convolutions. */
  milliseconds: number;
  /** The plan's peak, including workspaces. */
  peakBytes: number;
  reason: string;
}

/** Fraction by which workspaces may raise the plan's peak. */
const maxRise = 0.25;
/** Fraction of convolution time that may be traded for less memory. */
const maxSlowdown = 0.02;

/**
 * Chooses an algorithm for each convolution. Fast algorithms need workspaces, which may raise the plan's peak by up to
 * 25 %. Within that limit, the result has the smallest peak whose total time is within 2 % of the best. The limit is
 * raised if even a convolution's smallest workspace exceeds it.
 */
export function chooseWorkspaces({ plan, nodeBytes, algorithms }: WorkspaceRequest): Workspaces {
  const convolutions = convolutionsOf(plan, nodeBytes, algorithms);
  const lowest = Math.max(plan.peak.bytes, ...convolutions.map(({ choices }) => choices[0]?.peakBytes ?? 0));
  const limit = Math.max(lowest, Math.floor((1 + maxRise) * plan.peak.bytes));
  const totals = totalsBelow(convolutions, lowest);
  const best = totals.findLast(({ peakBytes }) => peakBytes <= limit) as Total;
  const chosen = totals.find(({ milliseconds }) => milliseconds <= (1 + maxSlowdown) * best.milliseconds) as Total;
  const taken = convolutions.map(({ node, choices }) => ({ node, choice: bestWithin(choices, chosen.peakBytes) }));
  const milliseconds = taken.reduce((sum, { choice }) => sum + choice.milliseconds, 0);
  const peakBytes = Math.max(plan.peak.bytes, ...taken.map(({ choice }) => choice.peakBytes));
  return {
    workspaceBytes: new Map(taken.map(({ node, choice }) => [node, choice.workspaceBytes])),
    milliseconds,
    peakBytes,
    reason: reasonOf({ peakBytes, milliseconds }, totals.at(-1)),
  };
}

interface Choice extends Candidate {
  /** Live bytes while this algorithm runs. */
  peakBytes: number;
}

interface Convolution {
  node: number;
  /** The Pareto front: each entry has a larger workspace and is faster than the previous one. */
  choices: readonly Choice[];
}

interface Total {
  peakBytes: number;
  milliseconds: number;
}

function convolutionsOf(
  { steady: { events, liveBytes }, baseBytes }: WorkspaceRequest['plan'],
  nodeBytes: WorkspaceRequest['nodeBytes'],
  algorithms: WorkspaceRequest['algorithms'],
): Convolution[] {
  return events.flatMap((event, at) => {
    const possible = event.kind === 'run' ? (algorithms.get(event.node) ?? []) : [];
    if (event.kind !== 'run' || possible.length === 0) return [];
    const heldBytes = (liveBytes[at - 1] ?? baseBytes) + nodeBytes(event.node);
    return [{ node: event.node, choices: paretoFront(possible, heldBytes) }];
  });
}

function paretoFront(algorithms: readonly Candidate[], heldBytes: number): Choice[] {
  const bySize = algorithms.toSorted((a, b) => a.workspaceBytes - b.workspaceBytes || a.milliseconds - b.milliseconds);
  const choices: Choice[] = [];
  for (const algorithm of bySize) {
    const fastest = choices.at(-1)?.milliseconds ?? Infinity;
    if (algorithm.milliseconds < fastest)
      choices.push({ ...algorithm, peakBytes: heldBytes + algorithm.workspaceBytes });
  }
  return choices;
}

/** Total convolution time as a step function of peak memory, in ascending order from `lowest`. */
function totalsBelow(convolutions: readonly Convolution[], lowest: number): Total[] {
  let milliseconds = 0;
  const gains: { peakBytes: number; saved: number }[] = [];
  for (const { choices } of convolutions) {
    let before = 0;
    for (const choice of choices) {
      if (choice.peakBytes <= lowest) before = choice.milliseconds;
      else {
        gains.push({ peakBytes: choice.peakBytes, saved: before - choice.milliseconds });
        before = choice.milliseconds;
      }
    }
    milliseconds += bestWithin(choices, lowest).milliseconds;
  }
  const totals: Total[] = [{ peakBytes: lowest, milliseconds }];
  for (const { peakBytes, saved } of gains.sort((a, b) => a.peakBytes - b.peakBytes)) {
    milliseconds -= saved;
    totals.push({ peakBytes, milliseconds });
  }
  return totals;
}

function bestWithin(choices: readonly Choice[], peakBytes: number): Choice {
  return (choices.findLast((choice) => choice.peakBytes <= peakBytes) ?? choices[0]) as Choice;
}

function reasonOf(chosen: Total, fastest: Total): string {
  const taken = `convolutions take ${ms(chosen)} with workspaces within ${mib(chosen)}`;
  return ms(chosen) === ms(fastest) ? taken : `${taken}; ${ms(fastest)} would need ${mib(fastest)}`;
}

function ms({ milliseconds }: Total): string {
  return `${milliseconds.toFixed(1)} ms`;
}

function mib({ peakBytes }: Total): string {
  return `${Math.ceil(peakBytes / 2 ** 20).toLocaleString('en-US')} MiB`;
}
