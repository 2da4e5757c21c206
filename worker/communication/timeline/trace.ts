import { bucketBytes } from '../types.ts';
import { type Activity, bucketLabel, type RecordedStep, type Timeline } from './recorded-step.ts';

export const activities: Readonly<Record<Activity, string>> = {
  forward: 'forward',
  backward: 'backward',
  update: 'update',
  markReady: 'mark gradients ready',
  wait: 'wait for all-reduce',
  between: 'between steps',
};

/**
 * Converts a step to the Trace Event Format for Perfetto (ui.perfetto.dev) and Chrome. The compute thread and each
 * gradient bucket get one track. https://docs.google.com/document/d/1CvAClvFfyA5R-PhYUmn5OOQtYMH4h6I0nSsKchNAySU
 */
export function traceOf(timeline: Timeline, step: RecordedStep): object {
  const us = (ms: number) => Math.round(1000 * ms);
  const track = { pid: timeline.rank, tid: 0 };
  const nameOf = (layer: number) => timeline.layers[layer - 1]?.name ?? '';
  const names = [
    { ph: 'M', name: 'process_name', ...track, args: { name: `rank ${timeline.rank}, step ${step.step}` } },
    { ph: 'M', name: 'thread_name', ...track, args: { name: 'compute' } },
  ];
  const computing = step.intervals.map(({ kind, layer, startMs, endMs }) => {
    const name = `${activities[kind]} ${nameOf(layer)}`.trimEnd();
    return { ph: 'X', cat: kind, name, ...track, ts: us(startMs), dur: us(endMs) - us(startMs) };
  });
  const transfers = step.buckets.flatMap(({ readyMs, startMs, endMs, latest, launches = [{ startMs, endMs }] }, id) => {
    const { collective, reason, ...size } = timeline.buckets[id]!;
    const common = { cat: 'gradients', id, ...track };
    const lifetime = { ...common, name: `bucket ${id}: ${bucketLabel(timeline, id)}` };
    const link = { ...common, name: collective };
    return [
      { ph: 'b', ...lifetime, ts: us(readyMs), args: { bytes: bucketBytes(size), collective, reason, latest } },
      ...launches.flatMap((launch) => [
        { ph: 'b', ...link, ts: us(launch.startMs) },
        { ph: 'e', ...link, ts: us(launch.endMs) },
      ]),
      { ph: 'e', ...lifetime, ts: us(endMs) },
    ];
  });
  return { displayTimeUnit: 'ms', traceEvents: [...names, ...computing, ...transfers] };
}
