/**
 * How a metric is computed from statistics that are summed over batches and ranks. The statistics are a row-major
 * matrix with one row per loss term, class or layer:
 *
 * - `mean` and `perplexity`: sum and count.
 * - `precision`, `recall` and `f1Score`: true positives, predicted positives and actual positives.
 * - `auc`: a histogram of the negative samples' scores, then a histogram of the positive samples' scores.
 * - `correlation`: the count, and the sums of x, y, x², y² and xy, each as two terms.
 * - `imbalance`: the token count of each expert. A layer with fewer experts pads its row with negative numbers.
 * - `confusionMatrix`: the count of each predicted class. It has no scalar value.
 */
export type Formula =
  | 'mean'
  | 'perplexity'
  | 'precision'
  | 'recall'
  | 'f1Score'
  | 'auc'
  | 'correlation'
  | 'imbalance'
  | 'confusionMatrix';

/** Limits on the number of AUC histogram bins. `min` and `max` apply to each class, and `total` to all classes. */
export const aucBins = { min: 96, max: 4096, total: 24_576 };
/** The log-odds within plus or minus this value fill half of the bins. */
export const aucBinScale = 4;

type Row = readonly number[];

export interface MetricLayout {
  name: string;
  formula: Formula;
  rows: number;
  size: number;
}

export function splitStatistics(metrics: readonly MetricLayout[], numbers: Iterable<number>) {
  const remaining = [...numbers];
  return metrics.map(({ size, ...metric }) => ({ ...metric, sums: remaining.splice(0, size) }));
}

const total = (values: Row) => values.reduce((sum, value) => sum + value, 0);
/** Division by 0 gives 0, as with scikit-learn's `zero_division=0`. */
const divide = (sum = 0, count = 0) => (count === 0 ? 0 : sum / count);
const average = (values: Row) => divide(total(values), values.length);

export function metricValue(formula: Exclude<Formula, 'confusionMatrix'>, rows: readonly Row[]): number {
  switch (formula) {
    case 'mean':
      return total(rows.map(([sum, count]) => divide(sum, count)));
    case 'perplexity':
      return Math.min(Math.exp(metricValue('mean', rows)), Number.MAX_VALUE); // JSON has no infinity
    case 'precision':
      return macroAverage(rows, ([correct, predicted]) => divide(correct, predicted));
    case 'recall':
      return macroAverage(rows, ([correct, , actual]) => divide(correct, actual));
    case 'f1Score':
      return macroAverage(rows, ([correct = 0, predicted = 0, actual = 0]) => divide(2 * correct, predicted + actual));
    case 'auc':
      return average(rows.flatMap((row) => areaUnderRoc(row) ?? []));
    case 'correlation':
      return average(rows.map(correlation));
    case 'imbalance':
      return average(rows.map((row) => divide(Math.max(...row), average(row.filter((count) => count >= 0)))));
  }
}

function correlation(row: Row): number {
  const [count = 0, x = 0, y = 0, xx = 0, yy = 0, xy = 0] = [0, 2, 4, 6, 8, 10].map((at) => row[at]! + row[at + 1]!);
  // A smaller variance than this share of the mean square is only a rounding error.
  const spread = (sum: number, squares: number) => {
    const deviations = count * squares - sum ** 2;
    return deviations > 1e-8 * count * squares ? Math.sqrt(deviations) : 0;
  };
  return Math.max(-1, Math.min(1, divide(count * xy - x * y, spread(x, xx) * spread(y, yy))));
}

/** As in scikit-learn, classes that occur in neither labels nor predictions are omitted. */
function macroAverage(rows: readonly Row[], score: (row: Row) => number): number {
  return average(rows.filter((row) => total(row) > 0).map(score));
}

/**
 * Computes the AUC as the probability that a positive sample scores higher than a negative sample. Ties count half (the
 * Mann–Whitney statistic). Returns undefined unless there are both positive and negative samples.
 */
function areaUnderRoc(histograms: Row): number | undefined {
  const positives = histograms.slice(histograms.length / 2);
  let negatives = 0;
  let wins = 0;
  for (const [bin, count] of positives.entries()) {
    const tied = histograms[bin] as number;
    wins += count * (negatives + tied / 2);
    negatives += tied;
  }
  const pairs = negatives * total(positives);
  return pairs === 0 ? undefined : wins / pairs;
}
