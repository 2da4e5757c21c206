import type { History } from '../../../checkpoint/history.ts';
import type { Outcome, Place } from '../../../data/results/row-result.ts';
import type { RowSummary } from '../../../data/results/row-store.ts';
import { formatCount, formatInteger, formatMetric, formatPercent } from '../../../format.ts';
import { escapeHtml } from './chart.ts';
import { cell, figure, row } from './table.ts';

/* The tables of the last validation's rows, classes and sources. */

const maxClasses = 100;

const number = (value: number) => String(Number(value.toPrecision(4)));
const numbers = (values: number | number[]) => [values].flat().map(number).join(', ');

/** The columns that differ between the programs, by their titles. */
function columnsOf(outcome: Outcome): Record<string, string> {
  switch (outcome.kind) {
    case 'class': {
      const { label, prediction, scores } = outcome;
      return {
        Label: label,
        Prediction: `${prediction === label ? '✓' : '✗'} ${prediction}`,
        Confidence: number(scores[prediction]!),
      };
    }
    case 'labels':
      return { Label: outcome.label.join(', '), Prediction: outcome.prediction.join(', ') };
    case 'binary':
      return { Label: number(outcome.label), Probability: number(outcome.score) };
    case 'regression':
      return { Label: numbers(outcome.label), Prediction: numbers(outcome.prediction) };
    case 'pair':
      return { 'Chosen reward': number(outcome.chosenReward), 'Rejected reward': number(outcome.rejectedReward) };
    case 'tokens':
      return { Tokens: formatInteger(outcome.tokens) };
  }
}

/** The end of a path tells the files apart. For an image, it has the class. */
function placeHtml({ file, line, row: index }: Place): string {
  const name = file.split('/').slice(index === undefined ? -2 : -1);
  const position = line === undefined ? index !== undefined && `row ${index}` : `line ${line}`;
  const text = [name.join('/'), position].filter(Boolean).join(', ');
  return `<th scope="row" title="${escapeHtml(file)}">${escapeHtml(text)}</th>`;
}

function textsHtml(texts: Readonly<Record<string, string>>): string {
  const entries = Object.entries(texts);
  const paragraphs = entries.map(([title, text]) => {
    const heading = entries.length > 1 ? `<b>${escapeHtml(title)}</b> ` : '';
    return `<p>${heading}<bdi>${escapeHtml(text.trim()) || '<i>empty</i>'}</bdi></p>`;
  });
  return `<td class="text">${paragraphs.join('')}</td>`;
}

export function worstRowsHtml({ count, worst }: RowSummary): string {
  const [first] = worst;
  if (first === undefined) return '';
  const hasTexts = worst.some(({ texts }) => texts !== undefined);
  const rows = worst.map(({ place, outcome, texts = {} }) => {
    const cells = [...Object.values(columnsOf(outcome)), formatMetric('loss', outcome.loss)].map(cell);
    return `<tr>${placeHtml(place)}${hasTexts ? textsHtml(texts) : ''}${cells.join('')}</tr>`;
  });
  const titles = ['Place', ...(hasTexts ? ['Text'] : []), ...Object.keys(columnsOf(first.outcome)), 'Loss'];
  const caption = `the ${formatInteger(worst.length)} highest losses of ${formatCount(count, 'row')}`;
  return figure('worst', 'Worst rows', caption, titles, rows);
}

export function classesHtml({ classes }: RowSummary): string {
  if (classes.length === 0) return '';
  const rows = classes
    .slice(0, maxClasses)
    .map(({ name, rows: count, precision, recall, f1Score }) =>
      row(
        name,
        [formatInteger(count), formatPercent(precision), formatPercent(recall), formatMetric('f1Score', f1Score)].map(
          cell,
        ),
      ),
    );
  const cut = classes.length > maxClasses ? `; ${maxClasses} of ${formatInteger(classes.length)} classes` : '';
  const titles = ['Class', 'Rows', 'Precision', 'Recall', 'F1 score'];
  return figure('classes', 'Classes', `lowest F1 score first${cut}`, titles, rows);
}

/** Shows each metric before training and at the end, so that a source that the model has forgotten stands out. */
export function sourcesHtml({ validations, predictions }: History): string {
  const latest = validations.at(-1);
  const sources = Object.entries(latest?.sources ?? {});
  if (sources.length === 0) return '';
  const before = validations.find(({ step }) => step === 0 && step < latest!.step)?.sources;
  const names = Object.keys(sources[0]![1]);
  const rows = sources.map(([source, metrics]) => {
    const texts = names.map((name) =>
      [before?.[source]?.[name], metrics[name]]
        .flatMap((value) => (value === undefined ? [] : formatMetric(name, value)))
        .join(' → '),
    );
    return row(`${source}: ${predictions?.sourceNames?.[source] ?? ''}`, texts.map(cell));
  });
  const caption = before === undefined ? 'the last validation' : 'before training → the last validation';
  return figure('sources', 'Sources', caption, ['Source', ...names], rows);
}
