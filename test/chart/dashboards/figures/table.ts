import { tableOf } from '../tables.ts';
import { colors, formatValue, text } from './paint.ts';
import type { Recording } from './recording.ts';
import type { Size } from './time-series.ts';

/** Draws the table that Grafana's transformations make of the panel's query results. */
export async function table({ panel, results }: Recording['panels'][number], { width }: Size): Promise<string> {
  const { columns, rows } = await tableOf(panel, results);
  const x = (at: number) => 14 + (at * (width - 14)) / columns.length;
  const property = (column: string, propertyId: string) =>
    panel.fieldConfig.overrides
      .find(({ matcher }) => matcher.options === column)
      ?.properties.find(({ id }) => id === propertyId)?.value;
  return [
    ...columns.map((column, at) => text(x(at), 16, column, 12, colors.dim)),
    ...rows.flatMap((row, line) => [
      `<path d="M14 ${25 + line * 26}H${width - 14}" stroke="${colors.faint}"/>`,
      ...columns.map((column, at) => {
        const cell = row[at] ?? '';
        const unit = property(column, 'unit') as string | undefined;
        const words = typeof cell === 'number' ? formatValue(cell, unit) : cell;
        const isLink = property(column, 'links') !== undefined;
        return text(x(at), 43 + line * 26, words, 13, isLink ? colors.blue : colors.text);
      }),
    ]),
  ].join('\n');
}
