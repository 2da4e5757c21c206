/**
 * Draws docs/figures/techniques.svg from recording.json, and each of its halves as a figure of its own:
 * `npm exec -- node test/bench/figure/draw.ts`.
 */
import { readFileSync } from 'node:fs';
import type { StepTimeline } from '../rank-messages.ts';
import type { Recording } from './record.ts';
import { box, colors, heading, note, round, text, width, writeFigure } from './svg.ts';

const left = 184;
const plotWidth = 584;
const rowHeight = 22;
/** AlexNet's first five layers are convolutions. The three dense layers after them have 96 % of its weights. */
const convolutions = 5;

const endMsOf = ({ forward }: StepTimeline) => forward.at(-1)!.endMs;

/** One row for the computation, and one for the network. */
function timeline(y: number, name: string, step: StepTimeline, axisMs: number): string[] {
  const x = (ms: number) => left + (plotWidth * ms) / axisMs;
  const networkY = y + rowHeight + 3;
  const label = (fromMs: number, toMs: number, content: string, fill: string) =>
    text(x((fromMs + toMs) / 2), y + 16, content, `font-size="13" text-anchor="middle" fill="${fill}"`);
  const passes = [...step.backward, ...step.forward];
  const gaps = passes.slice(1).map((pass, at) => ({ fromMs: passes[at]!.endMs, toMs: pass.startMs }));
  const longestGap = gaps.reduce((a, b) => (b.toMs - b.fromMs > a.toMs - a.fromMs ? b : a));
  // A bucket of the first layers interrupts one of the last layers, so it is drawn on top.
  const allReduces = step.allReduces.toSorted((a, b) => b.layer - a.layer);
  return [
    text(20, y + 29, name, 'font-weight="700"'),
    note(left - 8, y + 16, 'compute', 'text-anchor="end"'),
    note(left - 8, networkY + 16, 'network', 'text-anchor="end"'),
    box(x(0), x(endMsOf(step)), y, rowHeight, colors.idle),
    ...step.backward.map(({ startMs, endMs }) => box(x(startMs), x(endMs) + 0.5, y, rowHeight, colors.backward)),
    ...step.forward.map(({ startMs, endMs }) => box(x(startMs), x(endMs) + 0.5, y, rowHeight, colors.forward)),
    label(0, step.backward.at(-1)!.endMs, 'backward', colors.background),
    label(step.forward[0]!.startMs, step.forward[convolutions - 1]!.endMs, 'next forward', colors.background),
    label(longestGap.fromMs, longestGap.toMs, 'idle', colors.ink),
    ...allReduces.map(({ layer, startMs, endMs }) => {
      const fill = layer <= convolutions ? colors.firstLayers : colors.lastLayers;
      return box(x(startMs), x(endMs) + 0.5, networkY, rowHeight, fill);
    }),
    text(x(endMsOf(step)) + 10, y + 29, `${Math.round(endMsOf(step))} ms`, 'font-weight="700"'),
  ];
}

function legendEntry(x: number, y: number, fill: string, content: string): string[] {
  return [box(x, x + 12, y - 11, 12, fill), note(x + 18, y, content)];
}

function memoryChart(top: number, bottom: number, { withoutRecycling, withRecycling }: Recording['memory']): string[] {
  const axisBytes = Math.max(...withoutRecycling.bytes);
  const y = (bytes: number) => round(bottom - ((bottom - top) * bytes) / axisBytes);
  const backwardX = left + plotWidth / 3;
  // Both runs have the same passes but not the same number of events, so each pass is stretched to a common width.
  const area = ({ bytes, forward }: typeof withRecycling, fill: string, name: string) => {
    const x = (point: number) =>
      point < forward
        ? left + ((backwardX - left) * point) / forward
        : backwardX + ((left + plotWidth - backwardX) * (point - forward)) / (bytes.length - 1 - forward);
    const points = bytes.map((each, point) => `${round(x(point))},${y(each)}`);
    const peakBytes = Math.max(...bytes);
    const peakY = y(peakBytes);
    return [
      `<polygon points="${left},${bottom} ${points.join(' ')} ${left + plotWidth},${bottom}" fill="${fill}"/>`,
      `<path d="M${left} ${peakY}h${plotWidth}" stroke="${colors.quiet}" stroke-dasharray="3 4"/>`,
      text(20, peakY + 5, name, 'font-weight="700"'),
      text(
        left + plotWidth + 10,
        peakY + 5,
        `${Math.round(peakBytes / 2 ** 20).toLocaleString('en')} MiB`,
        'font-weight="700"',
      ),
    ];
  };
  // Without recycling, all events after the peak only free memory, and take no time.
  const untilPeak = withoutRecycling.bytes.slice(0, withoutRecycling.bytes.indexOf(axisBytes) + 1);
  return [
    ...area({ ...withoutRecycling, bytes: untilPeak }, colors.withoutRecycling, 'Nothing freed'),
    ...area(withRecycling, colors.forward, 'Recycling'),
    `<path d="M${round(backwardX)} ${bottom}v18" stroke="${colors.quiet}"/>`,
    note((left + backwardX) / 2, bottom + 18, 'forward pass', 'text-anchor="middle"'),
    note((backwardX + left + plotWidth) / 2, bottom + 18, 'backward pass', 'text-anchor="middle"'),
  ];
}

const { timelines, memory } = JSON.parse(
  readFileSync(new URL('./recording.json', import.meta.url), 'utf8'),
) as Recording;
const axisMs = endMsOf(timelines.ddp);
const scheduleHeight = 230;
const scheduleHalf = [
  ...heading(
    32,
    'Scheduled all-reduce',
    'One step of AlexNet on four ranks, with emulated links and compute times, at the load that gains most',
  ),
  ...timeline(70, 'DDP order', timelines.ddp, axisMs),
  ...timeline(136, 'Hayate', timelines.scheduled, axisMs),
  ...legendEntry(left, 208, colors.firstLayers, 'gradients that the next step needs first'),
  ...legendEntry(left + 310, 208, colors.lastLayers, 'gradients that it needs last'),
];
const memoryHeight = 278;
const memoryHalf = (top: number) => [
  ...heading(
    top + 32,
    'Memory recycling',
    'One step of ResNet-50 on a CPU. PyTorch frees activations too: on a GPU, it needs only 6 % more than Hayate',
  ),
  ...memoryChart(top + 76, top + 246, memory),
];
const divider = `<path d="M20 ${scheduleHeight}H${width - 20}" stroke="${colors.rule}"/>`;
writeFigure('techniques', scheduleHeight + memoryHeight, [...scheduleHalf, divider, ...memoryHalf(scheduleHeight)]);
writeFigure('scheduled-all-reduce', scheduleHeight, scheduleHalf);
writeFigure('memory-recycling', memoryHeight, memoryHalf(0));
