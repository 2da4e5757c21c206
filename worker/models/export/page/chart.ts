import type { Scale } from './scale.ts';

export interface Chart {
  title: string;
  /** Short text next to the title. While the user hovers over the chart, an entry of `readings` replaces it. */
  summary: string;
  /** Horizontal position of each value, from 0 to 1. */
  positions: readonly number[];
  labels: readonly { at: number; text: string }[];
  values: readonly number[];
  kind: 'line' | 'area';
  yScale: Scale;
  second?: { names: readonly [first: string, second: string]; positions: readonly number[]; values: readonly number[] };
  text: (value: number) => string;
  level?: { value: number; text: string } | undefined;
  /** Hover text for each value. */
  readings: readonly string[];
}

/** If a series has at most this many points, each point gets a marker. */
const maxMarkers = 24;
/** Size of the SVG viewBox, which is stretched to fit the page. */
const size = 1000;

export function escapeHtml(text: string): string {
  return text.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('"', '&quot;');
}

export function dataScript(data: unknown, id = ''): string {
  const name = id === '' ? '' : ` id="${id}"`;
  return `<script type="application/json"${name}>${JSON.stringify(data).replaceAll('<', '\\u003c')}</script>`;
}

/** Renders a chart. The lines are an SVG that stretches to fit. The text is HTML, so that it is not stretched. */
export function chartHtml(chart: Chart): string {
  const { title, summary, positions, labels, yScale, text, level, readings, second } = chart;
  const percent = (fraction: number) => `${(100 * fraction).toFixed(2)}%`;
  const rules = yScale.ticks.map(
    (value) => `<i style="bottom:${percent(yScale.position(value))}"><span>${escapeHtml(text(value))}</span></i>`,
  );
  const compared =
    level === undefined
      ? ''
      : `<i class="level" style="bottom:${percent(yScale.position(level.value))}"><b>${escapeHtml(level.text)}</b></i>`;
  const below = labels.map(({ at, text: label }) => {
    const shift = at > 0.95 ? 100 : 50; // right-align the last label with the axis
    return `<span style="left:${percent(at)};translate:-${shift}%">${escapeHtml(label)}</span>`;
  });
  const [first, other] = (second?.names ?? []).map(escapeHtml);
  const names =
    second === undefined ? '' : `<small class="names"><b>${first}</b><b class="second">${other}</b></small>`;
  const scale = yScale.isLogarithmic ? '<small>logarithmic scale</small>' : '';
  return `<figure class="chart">
<figcaption><h2>${escapeHtml(title)}${names}${scale}</h2><output class="reading">${escapeHtml(summary)}</output></figcaption>
<div class="plot">${rules.join('')}
<svg viewBox="0 0 ${size} ${size}" preserveAspectRatio="none" role="img" aria-label="${escapeHtml(`${title}: ${summary}`)}">${seriesSvg(chart)}</svg>
${compared}<div class="cursor" hidden></div></div>
<div class="labels" aria-hidden="true">${below.join('')}</div>
${dataScript(positions.map((at, point) => [Number(at.toFixed(4)), readings[point]]))}
</figure>`;
}

function seriesSvg({ values, kind, positions, yScale, second }: Chart): string {
  const line = lineOf(positions, values, yScale);
  const [first = 0, last = 0] = [positions[0], positions.at(-1)].map((x) => size * (x as number));
  const area = kind === 'area' ? `<path class="fill" d="${line}L${last} ${size}L${first} ${size}Z"/>` : '';
  const other = second && `<g class="second">${withDots(lineOf(second.positions, second.values, yScale))}</g>`;
  return `${area}${withDots(line)}${other ?? ''}`;
}

function lineOf(positions: readonly number[], values: readonly number[], yScale: Scale): string {
  const points = values.map((value, at) => {
    const x = positions[at] as number;
    const y = 1 - yScale.position(value);
    return `${(size * x).toFixed(1)} ${(size * y).toFixed(1)}`;
  });
  return `M${points.join('L')}`;
}

function withDots(line: string): string {
  const points = line.slice(1).split('L');
  const dots =
    points.length > maxMarkers ? '' : `<path class="dots" d="${points.map((point) => `M${point}h0`).join('')}"/>`;
  return `<path d="${line}"/>${dots}`;
}
