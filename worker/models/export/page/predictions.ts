import type { Predictions } from '../../../checkpoint/history.ts';
import { formatInteger } from '../../../format.ts';
import { escapeHtml } from './chart.ts';

export function completionsHtml({ completions = [] }: Predictions): string {
  const latest = completions.at(-1);
  if (latest === undefined) return '';
  const titles = completions.map(({ step }) => (step === 0 ? 'Before training' : `After step ${formatInteger(step)}`));
  const rows = latest.samples.map(({ prompt }) => {
    const texts = completions.map(
      ({ samples }) => samples.find((sample) => sample.prompt === prompt)?.completion ?? '',
    );
    return row(
      prompt,
      texts.map((text) => `<td>${escapeHtml(text.trim())}</td>`),
    );
  });
  return figure('completions', 'Sample completions', 'greedy decoding', ['Prompt', ...titles], rows);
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

const row = (title: string, cells: string[]) => `<tr><th scope="row">${escapeHtml(title)}</th>${cells.join('')}</tr>`;

function figure(id: string, title: string, caption: string, columns: string[], rows: string[]): string {
  return `<figure id="${id}" class="predictions">
<figcaption><h2>${title}</h2><output>${caption}</output></figcaption>
<table>
<thead><tr>${columns.map((column) => `<th scope="col">${escapeHtml(column)}</th>`).join('')}</tr></thead>
<tbody>
${rows.join('\n')}
</tbody>
</table>
</figure>
`;
}
