import type { Size } from './over-time.ts';
import { colors, shown, text } from './paint.ts';
import type { Recording } from './recording.ts';

type Answered = Recording['panels'][number];
type Row = Record<string, string>;

/** Draws a table, made of the answers by the panel's own transformations. */
export function table(answered: Answered, { width }: Size): string {
  const { transformations = [], fieldConfig } = answered.panel;
  const organize = transformations.find(({ id }) => id === 'organize')?.options ?? {};
  const names = Object.entries(organize['renameByName'] as Record<string, string>);
  const rows = transformations.some(({ id }) => id === 'merge') ? merged(answered) : matrix(answered);
  const columns = names.filter(([field]) => rows.some((row) => row[field] !== undefined));
  const x = (at: number) => 14 + (at * (width - 14)) / columns.length;
  const property = (name: string, wanted: string) =>
    fieldConfig.overrides.find(({ matcher }) => matcher.options === name)?.properties.find(({ id }) => id === wanted)
      ?.value;
  const cell = (words: string | undefined, name: string) => {
    const number = Number(words);
    return words === undefined || words === '' || Number.isNaN(number)
      ? (words ?? '')
      : shown(number, property(name, 'unit') as string | undefined);
  };
  return [
    ...columns.map(([, name], at) => text(x(at), 16, name, 12, colors.dim)),
    ...rows.flatMap((row, line) => [
      `<path d="M14 ${25 + line * 26}H${width - 14}" stroke="${colors.faint}"/>`,
      ...columns.map(([field, name], at) => {
        const isLink = property(name, 'links') !== undefined;
        return text(x(at), 43 + line * 26, cell(row[field], name), 13, isLink ? colors.blue : colors.text);
      }),
    ]),
  ].join('\n');
}

/** Rows whose labels agree become one, with a column for each query. */
function merged({ answers }: Answered): Row[] {
  const rows: Row[] = [];
  for (const [query, answer] of answers.entries()) {
    for (const { metric, value } of answer) {
      const field = `Value #${String.fromCharCode('A'.charCodeAt(0) + query)}`;
      const agrees = (row: Row) => Object.entries(metric).every(([label, name]) => (row[label] ?? name) === name);
      const row = rows.find(agrees);
      const more = { ...metric, [field]: value?.[1] ?? '' };
      if (row === undefined) rows.push(more);
      else Object.assign(row, more);
    }
  }
  return rows;
}

/** A row for every value of one label, a column for every value of another. */
function matrix({ panel, answers }: Answered): Row[] {
  const { rowField, columnField } = (panel.transformations?.[0]?.options ?? {}) as Record<string, string>;
  if (rowField === undefined || columnField === undefined) throw new Error(`${panel.title}: no matrix and no merge`);
  const rows = new Map<string, Row>();
  for (const { metric, value } of answers.flat()) {
    const name = metric[rowField] ?? '';
    const row = rows.get(name) ?? { [`${rowField}\\${columnField}`]: name };
    rows.set(name, { ...row, [metric[columnField] ?? '']: value?.[1] ?? '' });
  }
  return [...rows].sort(([a], [b]) => a.localeCompare(b, 'en', { numeric: true })).map(([, row]) => row);
}
