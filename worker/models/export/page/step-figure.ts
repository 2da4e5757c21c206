import {
  type Activity,
  bucketLabel,
  type RecordedStep,
  type ReducedBucket,
  type Timeline,
} from '../../../communication/timeline/recorded-step.ts';
import { activities } from '../../../communication/timeline/trace.ts';
import { formatSeconds } from '../../../format.ts';
import { escapeHtml } from './chart.ts';
import { linear } from './scale.ts';

const plotWidth = 830;
/** Enough for a character of a label in any common font. */
const characterWidth = 8;
const computeHeight = 26;
const computeLabel = 'computing';
const rowHeight = 18;
/** If there are more gradient buckets than this, several buckets share a row of the figure. */
const maxRows = 16;

const style = `svg.step{--ink:#1f2530;--quiet:#69707c;--rule:#e5e3dc;--forward:#14748a;--backward:#b8570f;--busy:#8a9099;--wait:#d3382f;--sent:#5b8fd0;font:12px system-ui,sans-serif}
@media(prefers-color-scheme:dark){svg.step{--ink:#e4e7eb;--quiet:#959daa;--rule:#2c323b;--forward:#6cc0d2;--backward:#eda45f;--busy:#6b7280;--wait:#ff7a70;--sent:#7ba8e0}}
.step text{fill:var(--quiet)}.step .name{fill:var(--ink);text-anchor:end}.step .tick{text-anchor:middle}.step line{stroke:var(--rule)}
.step .forward{fill:var(--forward)}.step .backward{fill:var(--backward)}.step .update,.step .markReady,.step .between{fill:var(--busy)}.step .wait{fill:var(--wait)}
.step .queued{stroke:var(--sent);stroke-dasharray:2 3}.step .sent{fill:var(--sent)}.step .late{fill:var(--wait)}`;

/**
 * Renders a step's timeline as SVG. The top row shows rank 0's computation. The rows below show when each gradient
 * bucket was ready, all-reduced and awaited.
 */
export function stepFigure(timeline: Timeline, step: RecordedStep): string {
  const lastMs = Math.max(...step.intervals.map(({ endMs }) => endMs), ...step.buckets.map(({ endMs }) => endMs));
  const ticksMs = linear([lastMs]).ticks.filter((tick) => tick <= lastMs);
  const rows = rowsOf(step.buckets);
  const rowCount = Math.max(...rows) + 1;
  const top = computeHeight + 14;
  const axis = top + rowCount * rowHeight + 4;
  const height = axis + 42;
  const hasOwnRows = rowCount === step.buckets.length;
  const labels = hasOwnRows ? step.buckets.map((_, id) => bucketLabel(timeline, id)) : [];
  const left = 20 + characterWidth * Math.max(computeLabel.length, ...labels.map(({ length }) => length));
  const width = left + plotWidth + 20;
  const x = (ms: number) => Number((left + plotWidth * Math.max(0, Math.min(1, ms / lastMs))).toFixed(1));
  // XLA may compile both passes as one segment, which is recorded as the backward pass.
  const isFused = step.intervals.every(({ kind }) => kind !== 'forward');
  const block = (name: Activity | 'sent' | 'late', from: number, to: number, y: number, h: number, title: string) =>
    `<rect class="${name}" x="${x(from)}" y="${y}" width="${Math.max(0.6, x(to) - x(from)).toFixed(1)}" height="${h}"><title>${escapeHtml(title)}</title></rect>`;
  const ms = (value: number) => formatSeconds(value / 1000);

  const ticks = ticksMs.map(
    (tick) =>
      `<line x1="${x(tick)}" y1="0" x2="${x(tick)}" y2="${axis}"/><text class="tick" x="${x(tick)}" y="${axis + 14}">${tick === 0 ? '0' : ms(tick)}</text>`,
  );
  const computing = step.intervals.map(({ kind, layer, startMs, endMs }) => {
    const name = timeline.layers[layer - 1]?.name ?? '';
    return block(kind, startMs, endMs, 2, computeHeight - 4, `${activities[kind]} ${name}: ${ms(endMs - startMs)}`);
  });
  const allReduces = step.buckets.map(({ readyMs, startMs, endMs, neededMs, waitedMs }, id) => {
    const y = top + rows[id]! * rowHeight;
    const what = `${bucketLabel(timeline, id)}: ready at ${ms(readyMs)}, all-reduce from ${ms(startMs)} to ${ms(endMs)}, needed at ${ms(neededMs)}`;
    const middle = y + rowHeight / 2;
    return [
      hasOwnRows ? `<text class="name" x="${left - 8}" y="${middle + 4}">${escapeHtml(labels[id]!)}</text>` : '',
      `<line class="queued" x1="${x(readyMs)}" y1="${middle}" x2="${x(startMs)}" y2="${middle}"/>`,
      block('sent', startMs, endMs, y + 3, rowHeight - 6, what),
      waitedMs < 0.002 * lastMs
        ? ''
        : block('late', neededMs, neededMs + waitedMs, y + rowHeight - 5, 3, `waited for: ${ms(waitedMs)}`),
    ].join('');
  });
  return `<svg class="step" xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} ${height}" role="img" aria-label="Step ${step.step}: compute and all-reduce timeline">
<style>${style}</style>
${ticks.join('')}
<text class="name" x="${left - 8}" y="19">${computeLabel}</text>
${computing.join('')}
${allReduces.join('\n')}
${legend(left, height - 6, isFused)}
</svg>`;
}

function legend(left: number, y: number, isFused: boolean): string {
  const passes = isFused
    ? { backward: 'forward+backward' }
    : { backward: 'backward pass', forward: 'next forward pass' };
  const entries = { ...passes, 'busy update': 'copies and update', wait: 'waiting for other ranks', sent: 'sending' };
  let x = left;
  return Object.entries(entries)
    .map(([name, text]) => {
      const part = `<rect class="${name}" x="${x}" y="${y - 9}" width="10" height="10"/><text x="${x + 15}" y="${y}">${text}</text>`;
      x += 40 + 6.2 * text.length;
      return part;
    })
    .join('');
}

/**
 * Assigns a row of the figure to each gradient bucket. If there are more than `maxRows` buckets, buckets share rows:
 * each bucket takes the first row that is free when the bucket becomes ready.
 */
function rowsOf(buckets: readonly ReducedBucket[]): number[] {
  if (buckets.length <= maxRows) return buckets.map((_, id) => id);
  const freeFrom: number[] = [];
  return buckets.map(({ readyMs, endMs, neededMs, waitedMs }) => {
    const free = freeFrom.findIndex((ms) => ms <= readyMs);
    const row = free === -1 ? freeFrom.length : free;
    freeFrom[row] = Math.max(endMs, neededMs + waitedMs);
    return row;
  });
}
