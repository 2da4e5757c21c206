import type { Predictions } from '../../../checkpoint/history.ts';
import { formatInteger } from '../../../format.ts';
import { escapeHtml } from './chart.ts';
import { cell, figure, row } from './table.ts';

/** Lists each prompt, and below it the completion of each validation that has generated. */
export function completionsHtml({ completions = [] }: Predictions): string {
  const latest = completions.at(-1);
  if (latest === undefined) return '';
  const isEvaluation = latest.step === 0;
  const titleOf = (step: number) => (step === 0 ? 'Before training' : `After step ${formatInteger(step)}`);
  const rows = latest.samples.flatMap(({ prompt }) => [
    `<tr><th scope="rowgroup" colspan="2">${escapeHtml(prompt)}</th></tr>`,
    ...completions.flatMap(({ step, samples }) => {
      const found = samples.find((sample) => sample.prompt === prompt);
      return found === undefined
        ? []
        : row(isEvaluation ? 'Completion' : titleOf(step), [cell(found.completion.trim())]);
    }),
  ]);
  return figure('completions', 'Sample completions', 'greedy decoding', [], rows);
}

export function confusionMatrixHtml({ confusionMatrix: matrix }: Predictions, classes: readonly string[] = []): string {
  if (matrix === undefined) return '';
  const names = matrix.map((_, label) => classes[label] ?? String(label));
  if (classes.length > matrix.length) names[matrix.length - 1] = 'all others';
  const rows = matrix.map((counts, actual) => {
    const total = counts.reduce((sum, count) => sum + count, 0);
    const cells = counts.map((count, predicted) => {
      const share = (count / Math.max(1, total)).toFixed(2);
      return `<td${predicted === actual ? ' class="correct"' : ''} style="--share:${share}">${formatInteger(count)}</td>`;
    });
    return row(names[actual] as string, cells);
  });
  const caption = 'validation samples by true class (rows) and predicted class (columns)';
  return figure('confusion', 'Confusion matrix', caption, ['', ...names], rows);
}
