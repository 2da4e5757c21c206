import type { Algorithm } from '../engine/convolutions.ts';
import type { Plan } from './plan.ts';

/** An algorithm of a convolution. */
export type Candidate = Omit<Algorithm, 'number'>;

export interface WorkspaceRequest {
  /** Planned without workspaces. */
  plan: Pick<Plan, 'steady' | 'baseBytes' | 'peak'>;
  /** Most bytes that a node takes while it runs, without a workspace. */
  nodeBytes: (node: number) => number;
  /** The algorithms of each convolution, by its node. */
  algorithms: ReadonlyMap<number, readonly Candidate[]>;
}

export interface Workspaces {
  /** The workspace chosen for each convolution, by its node. */
  workspaceBytes: ReadonlyMap<number, number>;
  /** Of all convolutions together. */
  milliseconds: number;
  /** The plan's, workspaces included. */
  peakBytes: number;
  reason: string;
}

/** Share by which workspaces may raise a plan's peak. */
const maxRise = 0.25;
/** Share of the convolutions' time that is given up for less memory. */
const slower = 0.02;

/**
 * Chooses an algorithm for each convolution: fast ones need a workspace, which may raise the peak of the plan by up to
 * a quarter. Of all peaks within this limit it takes the smallest at which the convolutions take at most 2 % longer
 * than at the limit. If a convolution fits into no such peak, the limit is what its smallest workspace needs.
 */
export function chooseWorkspaces({ plan, nodeBytes, algorithms }: WorkspaceRequest): Workspaces {
  const convolutions = convolutionsOf(plan, nodeBytes, algorithms);
  const lowest = Math.max(plan.peak.bytes, ...convolutions.map(({ choices }) => choices[0]?.peakBytes ?? 0));
  const limit = Math.max(lowest, Math.floor((1 + maxRise) * plan.peak.bytes));
  const totals = totalsBelow(convolutions, lowest);
  const best = totals.findLast(({ peakBytes }) => peakBytes <= limit) as Total;
  const chosen = totals.find(({ milliseconds }) => milliseconds <= (1 + slower) * best.milliseconds) as Total;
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
  /** Alive while the convolution runs so. */
  peakBytes: number;
}

interface Convolution {
  node: number;
  /** From little workspace to much, each faster than the one before. */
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
    return [{ node: event.node, choices: worthwhile(possible, heldBytes) }];
  });
}

function worthwhile(algorithms: readonly Candidate[], heldBytes: number): Choice[] {
  const bySize = algorithms.toSorted((a, b) => a.workspaceBytes - b.workspaceBytes || a.milliseconds - b.milliseconds);
  const choices: Choice[] = [];
  for (const algorithm of bySize) {
    const fastest = choices.at(-1)?.milliseconds ?? Infinity;
    if (algorithm.milliseconds < fastest)
      choices.push({ ...algorithm, peakBytes: heldBytes + algorithm.workspaceBytes });
  }
  return choices;
}

/** Time of all convolutions at every peak from `lowest` on at which it falls, in order. */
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
