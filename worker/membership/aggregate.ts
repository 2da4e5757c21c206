import { type Formula, metricValue } from '../graph/loss/statistics.ts';
import type { CoordinatorHeartbeat, MetricSum } from './generated/control.ts';

/** Averages the losses of all ranks. Ranks scale their losses so that the mean is the loss of the global batch. */
export class MeanLoss {
  /** For each rank, its losses by step. Steps that all ranks have reported are removed. */
  readonly #losses: readonly Map<number, number>[];

  constructor(worldSize: number) {
    this.#losses = Array.from({ length: worldSize }, () => new Map<number, number>());
  }

  /** Adds one rank's losses for consecutive steps, ending at `step`. A rank reports each step once, in order. */
  add(rank: number, step: number, losses: readonly number[]): void {
    const first = step - losses.length + 1;
    losses.forEach((loss, at) => this.#losses[rank]?.set(first + at, loss));
  }

  /** Returns the mean loss of each step that all ranks have reported. Each step is returned only once. */
  take(): CoordinatorHeartbeat {
    const taken = { step: 0, losses: [] as number[] };
    for (const step of this.#losses[0]!.keys()) {
      if (!this.#losses.every((own) => own.has(step))) break;
      taken.step = step;
      taken.losses.push(this.#losses.reduce((sum, own) => sum + own.get(step)!, 0) / this.#losses.length);
      for (const own of this.#losses) own.delete(step);
    }
    return taken;
  }
}

export function aggregateMetrics(ranks: readonly (readonly MetricSum[])[]): Record<string, number> {
  return Object.fromEntries(
    sumStatistics(ranks).flatMap(({ name, formula, matrix }) =>
      formula === 'confusionMatrix' ? [] : [[name, metricValue(formula, matrix)]],
    ),
  );
}

/** Returns the confusion matrix, summed over all ranks. If several model outputs have a matrix, the first is used. */
export function aggregateConfusionMatrix(ranks: readonly (readonly MetricSum[])[]): number[][] | undefined {
  return sumStatistics(ranks).find(({ formula }) => formula === 'confusionMatrix')?.matrix;
}

function sumStatistics(ranks: readonly (readonly MetricSum[])[]) {
  return [...Map.groupBy(ranks.flat(), ({ name }) => name)].map(([name, parts]) => {
    const [{ formula, rows, sums }] = parts as [MetricSum];
    const totals = sums.map((_, at) => parts.reduce((total, part) => total + (part.sums[at] ?? 0), 0));
    const columns = totals.length / rows;
    const matrix = Array.from({ length: rows }, (_, row) => totals.slice(row * columns, (row + 1) * columns));
    return { name, formula: formula as Formula, matrix };
  });
}
