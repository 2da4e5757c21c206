import { maxWorstRows, type RowResult, type SampleOutputs, type ScoredDataset } from './row-result.ts';

type Ranked = Pick<RowResult, 'source' | 'index' | 'outcome'>;

/** Equal losses are ordered by place, as in `RowStore`, so that the worst rows do not depend on the ranks. */
const worseFirst = (a: Ranked, b: Ranked) =>
  b.outcome.loss - a.outcome.loss || a.source - b.source || a.index - b.index;

/** Turns the outputs of one rank in one validation into the results that it sends to rank 0. */
export class ResultEncoder {
  readonly #dataset: ScoredDataset;
  /** The worst whole rows so far. The worst one comes first. */
  readonly #worst: Ranked[] = [];

  constructor(dataset: ScoredDataset) {
    this.#dataset = dataset;
  }

  /** Returns a line of JSON for each {@link RowResult}. The samples may come in any order. */
  encode(samples: readonly SampleOutputs[]): Uint8Array {
    const lines = samples.flatMap(this.#dataset.rowsOf).map(({ readTexts, isPart, ...scored }) => {
      const result: RowResult = { source: 1, ...scored };
      // The worst rows of all ranks are among those that were once the worst of their rank. The loss of a row with
      // several parts is known only to rank 0.
      const texts = isPart || this.#isAmongWorst(result) ? readTexts?.() : undefined;
      return `${JSON.stringify({ ...result, texts })}\n`;
    });
    return new TextEncoder().encode(lines.join(''));
  }

  #isAmongWorst(row: Ranked): boolean {
    const worst = this.#worst;
    if (worst.length === maxWorstRows && worseFirst(row, worst.at(-1)!) >= 0) return false;
    worst.push(row);
    worst.sort(worseFirst).splice(maxWorstRows);
    return true;
  }
}
