import { layersIn } from './layer-names.ts';
import type { Activity, RecordedStep, Timeline } from './recorded-step.ts';

/** What the compute thread does, for people. */
export const activities: Readonly<Record<Activity, string>> = {
  forward: 'forward',
  backward: 'backward',
  update: 'update',
  markReady: 'hand over gradients',
  wait: 'wait for the sum',
  between: 'between two steps',
};

/**
 * A step in the Trace Event Format, which Perfetto (ui.perfetto.dev) and Chrome open: one track for the compute thread, and one for each bucket.
 * https://docs.google.com/document/d/1CvAClvFfyA5R-PhYUmn5OOQtYMH4h6I0nSsKchNAySU
 */
export function traceOf(timeline: Timeline, step: RecordedStep): object {
  const us = (ms: number) => Math.round(1000 * ms);
  const place = { pid: timeline.rank, tid: 0 };
  const nameOf = (layer: number) => timeline.layers[layer - 1]?.name ?? '';
  const names = [
    { ph: 'M', name: 'process_name', ...place, args: { name: `rank ${timeline.rank}, step ${step.step}` } },
    { ph: 'M', name: 'thread_name', ...place, args: { name: 'compute' } },
  ];
  const computing = step.stretches.map(({ does, layer, startMs, endMs }) => {
    const name = `${activities[does]} ${nameOf(layer)}`.trimEnd();
    return { ph: 'X', cat: does, name, ...place, ts: us(startMs), dur: us(endMs) - us(startMs) };
  });
  const exchanged = step.buckets.flatMap(({ readyMs, startMs, endMs, latest }, id) => {
    const { elements, collective, reason } = timeline.buckets[id]!;
    const common = { cat: 'gradients', id, ...place };
    const whole = { ...common, name: `bucket ${id}: ${layersIn(timeline, id)}` };
    const link = { ...common, name: collective };
    return [
      { ph: 'b', ...whole, ts: us(readyMs), args: { bytes: 4 * elements, collective, reason, latest } },
      { ph: 'b', ...link, ts: us(startMs) },
      { ph: 'e', ...link, ts: us(endMs) },
      { ph: 'e', ...whole, ts: us(endMs) },
    ];
  });
  return { displayTimeUnit: 'ms', traceEvents: [...names, ...computing, ...exchanged] };
}
