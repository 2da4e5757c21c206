import type { Series } from '../prometheus.ts';
import type { Size } from './over-time.ts';
import { colorOf, colors, legendOf, named, shown, text, thresholdColor } from './paint.ts';
import type { Recording } from './recording.ts';

type Answered = Recording['panels'][number];

interface Value {
  name: string;
  value: number;
  color: string;
}

/** The newest number of every series. */
function valuesOf({ panel, answers }: Answered): Value[] {
  const hasColors = panel.fieldConfig.overrides.length > 0;
  return answers
    .flatMap((answer, query) =>
      answer.map((series) => ({ name: legendOf(panel, query, series), value: newest(series) })),
    )
    .filter(({ value }) => Number.isFinite(value))
    .map(({ name, value }, at) => ({
      name,
      value,
      color: hasColors ? colorOf(panel, name, at) : thresholdColor(panel, value),
    }));
}

function newest({ value, values = [] }: Series): number {
  const numbers = (value === undefined ? values : [value]).map(([, text]) => Number(text));
  return numbers.findLast((number) => Number.isFinite(number)) ?? Number.NaN;
}

/** Draws large numbers side by side, each with its name where there are several. */
export function numbers(answered: Answered, { width, height }: Size): string {
  const { fieldConfig, options } = answered.panel;
  const values = valuesOf(answered);
  const { unit, decimals, mappings = [], noValue = '' } = fieldConfig.defaults;
  const meaning = ({ value }: Value) => mappings[0]?.options[String(value)];
  const words = (value: Value) =>
    options['textMode'] === 'name' ? value.name : (meaning(value)?.text ?? shown(value.value, unit, decimals));
  if (values.length === 0) return text(width / 2, height / 2 + 8, noValue, 22, colors.dim, ' text-anchor="middle"');
  const longest = Math.max(...values.map((value) => words(value).length));
  const size = Math.min(30, (1.4 * (width / values.length - 16)) / longest);
  return values
    .map((value, at) => {
      const x = ((at + 0.5) * width) / values.length;
      const number = text(
        x,
        height / 2 + 10,
        words(value),
        size,
        named(meaning(value)?.color) ?? value.color,
        ' text-anchor="middle" font-weight="600"',
      );
      const isNamed = options['textMode'] === 'value_and_name';
      return number + (isNamed ? text(x, height - 12, value.name, 12, colors.dim, ' text-anchor="middle"') : '');
    })
    .join('');
}

/** Draws one bar a series. */
export function bars(answered: Answered, { width, height }: Size): string {
  const { unit, decimals, noValue = '' } = answered.panel.fieldConfig.defaults;
  const values = valuesOf(answered);
  if (values.length === 0) return text(width / 2, height / 2, noValue, 16, colors.dim, ' text-anchor="middle"');
  const largest = Math.max(...values.map(({ value }) => value), Number.MIN_VALUE);
  const names = 30 + 7 * Math.max(...values.map(({ name }) => name.length));
  const room = width - names - 70;
  const row = Math.min(44, (height - 16) / values.length);
  return values
    .map(({ name, value }, at) => {
      const y = 8 + at * row;
      const bar = (length: number, fill: string) =>
        `<rect x="${names}" y="${(y + 6).toFixed(1)}" width="${length.toFixed(1)}" height="${(row - 12).toFixed(1)}" rx="3" fill="${fill}"/>`;
      return [
        text(names - 12, y + row / 2 + 4, name, 13, colors.text, ' text-anchor="end"'),
        bar(room, colors.faint) + bar((value / largest) * room, colors.blue),
        text(names + room + 10, y + row / 2 + 4, shown(value, unit, decimals), 13, colors.text),
      ].join('');
    })
    .join('\n');
}
