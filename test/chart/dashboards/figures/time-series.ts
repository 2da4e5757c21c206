import type { Series } from '../prometheus.ts';
import { colorOf, colors, formatValue, legendOf, text } from './paint.ts';
import type { Recording } from './recording.ts';

/** Size of a panel's content area in pixels. */
export interface Size {
  width: number;
  height: number;
}

interface Line {
  name: string;
  color: string;
  /** Values by timestamp. A missing timestamp is a gap. */
  points: Map<number, number>;
}

const margin = { left: 64, right: 14, top: 8, bottom: 44 };

/** Renders a time series panel: axes, lines or stacked areas, annotations and a legend. */
export function overTime(
  { panel, results }: Recording['panels'][number],
  { from, to, events }: Recording,
  size: Size,
): string {
  const lines = linesOf({ panel, results });
  const isStacked = panel.fieldConfig.defaults.custom?.stacking?.mode === 'normal';
  const times = [...new Set(lines.flatMap(({ points }) => [...points.keys()]))].sort((a, b) => a - b);
  const stepSeconds = Math.min(...times.slice(1).map((time, at) => time - (times[at] as number)));
  const areas = isStacked ? stacked(lines, times) : lines.map((line) => ({ ...line, below: undefined }));
  const largest = Math.max(0, ...areas.flatMap(({ points }) => [...points.values()]));
  const { unit, decimals, max = largest } = panel.fieldConfig.defaults;
  const ticks = unit === 's' && max > 120 ? ticksOf(max / 60).map((tick) => tick * 60) : ticksOf(max);
  const x = (time: number) => margin.left + ((time - from) / (to - from)) * (size.width - margin.left - margin.right);
  const bottom = size.height - margin.bottom;
  const y = (value: number) => bottom - (value / Math.max(...ticks)) * (bottom - margin.top);

  const path = (points: readonly (readonly [number, number])[]) =>
    points.map(([time, value]) => `${x(time).toFixed(1)} ${y(value).toFixed(1)}`).join('L');
  const drawn = areas.toReversed().flatMap(({ color, points, below }) =>
    runsOf(points, stepSeconds).map((run) => {
      const line = `<path d="M${path(run)}" fill="none" stroke="${color}" stroke-width="1.5"/>`;
      if (below === undefined) return line;
      const floor = run.toReversed().map(([time]) => [time, below.get(time) ?? 0] as const);
      return `<path d="M${path(run)}L${path(floor)}z" fill="${color}" fill-opacity=".35"/>${line}`;
    }),
  );
  return [
    ...ticks.map((tick) => {
      const line = `<path d="M${margin.left} ${y(tick).toFixed(1)}H${size.width - margin.right}" stroke="${colors.faint}"/>`;
      return (
        line +
        text(margin.left - 8, y(tick) + 4, formatValue(tick, unit, decimals), 12, colors.dim, ' text-anchor="end"')
      );
    }),
    ...minutes(from, to).map((time) =>
      text(x(time), bottom + 16, `${(time - from) / 60} min`, 12, colors.dim, ' text-anchor="middle"'),
    ),
    ...drawn,
    ...events.map(
      (time) =>
        `<path d="M${x(time).toFixed(1)} ${margin.top}V${bottom}" stroke="${colors.red}" stroke-dasharray="4 3"/>`,
    ),
    legend(lines, size),
  ].join('\n');
}

function linesOf({ panel, results }: Recording['panels'][number]): Line[] {
  const all = results.flatMap((result, query) =>
    result.map((series) => ({ name: legendOf(panel, query, series), series })),
  );
  return all.map(({ name, series }, at) => ({ name, color: colorOf(panel, name, at), points: pointsOf(series) }));
}

function pointsOf({ values = [] }: Series): Map<number, number> {
  return new Map(values.map(([time, value]) => [time, Number(value)] as const).filter(([, n]) => Number.isFinite(n)));
}

/** Stacks each series on the previous ones, omitting ranges in which it is 0. */
function stacked(lines: readonly Line[], times: readonly number[]) {
  let below = new Map<number, number>();
  return lines.map((line) => {
    const floor = below;
    below = new Map(times.map((time) => [time, (floor.get(time) ?? 0) + (line.points.get(time) ?? 0)]));
    const all = [...line.points];
    const there = all.filter((_, at) => all.slice(Math.max(0, at - 1), at + 2).some(([, value]) => value > 0));
    const points = new Map(there.map(([time]) => [time, below.get(time) as number]));
    return { ...line, points, below: floor };
  });
}

/** Splits points into contiguous runs. */
function runsOf(points: ReadonlyMap<number, number>, stepSeconds: number): [number, number][][] {
  const runs: [number, number][][] = [];
  let lastTime = Number.NEGATIVE_INFINITY;
  for (const point of points) {
    if (point[0] - lastTime > 1.5 * stepSeconds) runs.push([]);
    runs.at(-1)?.push(point);
    [lastTime] = point;
  }
  return runs;
}

/** Zero, and two to five round numbers up to at least `largest`. */
function ticksOf(largest: number): number[] {
  if (largest <= 0) return [0, 1];
  const magnitude = 10 ** Math.floor(Math.log10(largest));
  const step = [0.2, 0.5, 1, 2].map((n) => n * magnitude).find((n) => largest / n <= 5) ?? magnitude;
  return Array.from({ length: Math.ceil(largest / step - 1e-9) + 1 }, (_, n) => Number((n * step).toPrecision(6)));
}

/** Ticks of the time axis, at full minutes, with at most seven intervals. */
function minutes(from: number, to: number): number[] {
  const every = 60 * ([1, 2, 5, 10, 30].find((n) => (to - from) / 60 / n <= 7) ?? 60);
  return Array.from({ length: Math.floor((to - from) / every) + 1 }, (_, n) => from + n * every);
}

function legend(lines: readonly Line[], { width, height }: Size): string {
  const widthOf = (name: string) => 34 + 7.2 * name.length;
  const totalWidth = lines.reduce((sum, { name }) => sum + widthOf(name), 0);
  // A long legend begins below the labels of the axis.
  let at = Math.max(8, Math.min(margin.left, width - totalWidth));
  return lines
    .map(({ name, color }) => {
      const entry = `<rect x="${at}" y="${height - 16}" width="12" height="3" rx="1" fill="${color}"/>${text(at + 17, height - 11, name, 13, colors.text)}`;
      at += widthOf(name);
      return entry;
    })
    .join('');
}
