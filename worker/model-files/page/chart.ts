import type { Scale } from './scale.ts';

/** A chart of a training's page. */
export interface Chart {
  title: string;
  /** The result in a few words, beside the title. When a person points at a value, its reading stands there. */
  summary: string;
  /** Where the values lie, from 0 to 1. */
  across: readonly number[];
  /** Below the axis. */
  labels: readonly { at: number; text: string }[];
  values: readonly number[];
  look: 'line' | 'area';
  up: Scale;
  /** Another curve over the same axes. */
  second?: { names: readonly [first: string, second: string]; across: readonly number[]; values: readonly number[] };
  /** A value of the upward axis as text. */
  text: (value: number) => string;
  /** A level to compare with. */
  level?: { value: number; text: string } | undefined;
  /** Text for each value, shown when a person points at it. */
  readings: readonly string[];
}

/** Up to so many values are also drawn as points. */
const fewValues = 24;
/** Units of the drawing, which is stretched to the space on the page. */
const size = 1000;

/** Escapes text for HTML. */
export function escaped(text: string): string {
  return text.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('"', '&quot;');
}

/** Data for a script in the same page. */
export function dataScript(data: unknown, id = ''): string {
  const name = id === '' ? '' : ` id="${id}"`;
  return `<script type="application/json"${name}>${JSON.stringify(data).replaceAll('<', '\\u003c')}</script>`;
}

/** A chart as HTML: lines in a drawing that stretches, and texts that do not. */
export function chartHtml(chart: Chart): string {
  const { title, summary, across, labels, up, text, level, readings, second } = chart;
  const percent = (share: number) => `${(100 * share).toFixed(2)}%`;
  const rules = up.ticks.map(
    (value) => `<i style="bottom:${percent(up.place(value))}"><span>${escaped(text(value))}</span></i>`,
  );
  const compared =
    level === undefined
      ? ''
      : `<i class="level" style="bottom:${percent(up.place(level.value))}"><b>${escaped(level.text)}</b></i>`;
  const below = labels.map(({ at, text: label }) => {
    const shift = at > 0.95 ? 100 : 50; // the last label ends where the axis does
    return `<span style="left:${percent(at)};translate:-${shift}%">${escaped(label)}</span>`;
  });
  const [first, other] = (second?.names ?? []).map(escaped);
  const names =
    second === undefined ? '' : `<small class="names"><b>${first}</b><b class="second">${other}</b></small>`;
  const scale = up.isLogarithmic ? '<small>logarithmic scale</small>' : '';
  return `<figure class="chart">
<figcaption><h2>${escaped(title)}${names}${scale}</h2><output class="reading">${escaped(summary)}</output></figcaption>
<div class="plot">${rules.join('')}
<svg viewBox="0 0 ${size} ${size}" preserveAspectRatio="none" role="img" aria-label="${escaped(`${title}: ${summary}`)}">${drawn(chart)}</svg>
${compared}<div class="cursor" hidden></div></div>
<div class="labels" aria-hidden="true">${below.join('')}</div>
${dataScript(across.map((at, point) => [Number(at.toFixed(4)), readings[point]]))}
</figure>`;
}

function drawn({ values, look, across, up, second }: Chart): string {
  const line = lineOf(across, values, up);
  const [first = 0, last = 0] = [across[0], across.at(-1)].map((x) => size * (x as number));
  const area = look === 'area' ? `<path class="fill" d="${line}L${last} ${size}L${first} ${size}Z"/>` : '';
  const other = second && `<g class="second">${withDots(lineOf(second.across, second.values, up))}</g>`;
  return `${area}${withDots(line)}${other ?? ''}`;
}

function lineOf(across: readonly number[], values: readonly number[], up: Scale): string {
  const points = values.map((value, at) => {
    const [x, y] = [across[at] as number, 1 - up.place(value)];
    return `${(size * x).toFixed(1)} ${(size * y).toFixed(1)}`;
  });
  return `M${points.join('L')}`;
}

function withDots(line: string): string {
  const points = line.slice(1).split('L');
  const dots =
    points.length > fewValues ? '' : `<path class="dots" d="${points.map((point) => `M${point}h0`).join('')}"/>`;
  return `<path d="${line}"/>${dots}`;
}
