import { type History, halved, type Span, type ValidationResult } from '../../checkpoint/history.ts';
import { formatBytes, formatMetric, formatPercent, formatSeconds, isAccuracy } from '../../format.ts';
import type { StepMemory } from '../../memory/over-step.ts';
import type { Chart } from './chart.ts';
import { linear, linearOrLogarithmic, ofSteps, type Scale, upToOne } from './scale.ts';

/** The charts of a training, without those that have no values. */
export function chartsOf({ spans, validations, memory, globalBatchSize, workers }: History): Chart[] {
  const [first] = spans;
  const last = spans.at(-1);
  const ofMemory = memory === undefined || memory.bytes.length === 0 ? [] : [memoryChart(memory)];
  if (first === undefined || last === undefined) return ofMemory;
  const steps = ofSteps(first.step - first.steps, last.step);
  const calm = calmed(spans);
  const metrics = Object.keys(validations.at(-1)?.metrics ?? {}).filter((name) => name !== 'loss');
  return [
    lossChart(spans, validations, steps),
    ...(validations.length > 1 ? metrics.map((name) => metricChart(name, validations, steps)) : []),
    speedChart(calm, steps, globalBatchSize),
    ...(workers > 1 ? [waitingChart(calm, steps)] : []),
    ...ofMemory,
  ];
}

/** Means over a few steps, since the times of single steps vary too much. */
function calmed(spans: readonly Span[]): readonly Span[] {
  return spans.length > 64 ? calmed(halved(spans)) : spans;
}

export const whole = (value: number) => Math.round(value).toLocaleString('en-US');
/** Ticks are round, so they need no zeros at their end. */
const short = (text: string) => text.replace(/(\.\d*?)0+(?!\d)/, '$1').replace(/\.(?!\d)/, '');
const threeDigits = (value: number) => String(Number(value.toPrecision(3)));

function overSteps(spans: readonly Span[], steps: Scale): Pick<Chart, 'across' | 'labels'> {
  return {
    across: spans.map((span) => steps.place(span.step - (span.steps - 1) / 2)),
    labels: stepLabels(steps),
  };
}

function stepLabels(steps: Scale): Chart['labels'] {
  return steps.ticks.map((step) => ({ at: steps.place(step), text: step === 0 ? 'start' : whole(step) }));
}

function stepsOf({ step, steps }: Span): string {
  return steps === 1 ? `step ${whole(step)}` : `steps ${whole(step - steps + 1)} to ${whole(step)}`;
}

function lossChart(spans: readonly Span[], validations: readonly ValidationResult[], steps: Scale): Chart {
  const values = spans.map(({ loss }) => loss);
  const [first, last] = [spans[0], calmed(spans).at(-1)].map((span) => threeDigits(span?.loss ?? 0));
  const validationData = validations.map(({ metrics }) => metrics['loss'] ?? 0);
  const validation = validationData.length === 0 ? '' : `; validation ${threeDigits(validationData.at(-1) ?? 0)}`;
  return {
    title: 'Loss',
    summary: `${spans.length === 1 ? last : `from ${first} to ${last}`}${validation}`,
    ...overSteps(spans, steps),
    values,
    look: 'line',
    ...(validationData.length > 0 && {
      second: {
        names: ['training', 'validation'],
        across: validations.map(({ step }) => steps.place(step)),
        values: validationData,
      },
    }),
    up: linearOrLogarithmic([...values, ...validationData]),
    text: threeDigits,
    readings: spans.map((span) => {
      const known = validations.findLast(({ step }) => step <= span.step);
      const more = known && `; validation after step ${whole(known.step)}: ${threeDigits(known.metrics['loss'] ?? 0)}`;
      return `${stepsOf(span)}: ${threeDigits(span.loss)}${more ?? ''}`;
    }),
  };
}

/** `meanAbsoluteError` → `Mean absolute error`. */
function inWords(name: string): string {
  const words = name.replaceAll('_', ' ').replaceAll(/(?<=[a-z\d])[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
  return words.charAt(0).toUpperCase() + words.slice(1);
}

/** What was measured on validation samples, by the name of the metric. */
function metricChart(name: string, validations: readonly ValidationResult[], steps: Scale): Chart {
  const found = validations.flatMap(({ step, metrics }) => {
    const value = metrics[name];
    return value === undefined ? [] : [{ step, value }];
  });
  const values = found.map(({ value }) => value);
  const isShare = isAccuracy(name);
  return {
    title: `${inWords(name)} on validation data`,
    summary: `${formatMetric(name, values.at(-1) ?? 0)} at the end`,
    across: found.map(({ step }) => steps.place(step)),
    labels: stepLabels(steps),
    values,
    look: 'line',
    up: isShare ? upToOne(values) : linear(values),
    text: (value) => (isShare ? short(formatPercent(value)) : threeDigits(value)),
    readings: found.map(({ step, value }) => `after step ${whole(step)}: ${formatMetric(name, value)}`),
  };
}

function speedChart(spans: readonly Span[], steps: Scale, batchSize: number): Chart {
  const values = spans.map(({ seconds }) => batchSize / Math.max(seconds, 1e-9));
  return {
    title: 'Samples per second',
    summary: `${whole((batchSize * sumOver(spans, () => 1)) / sumOver(spans, ({ seconds }) => seconds))} on average`,
    ...overSteps(spans, steps),
    values,
    look: 'line',
    up: linear(values),
    text: whole,
    readings: spans.map((span, at) => `${stepsOf(span)}: ${whole(values[at] as number)}`),
  };
}

function waitingChart(spans: readonly Span[], steps: Scale): Chart {
  const shareOf = (waited: number, all: number) => waited / Math.max(all, 1e-9);
  const values = spans.map(({ waitedSeconds, seconds }) => shareOf(waitedSeconds, seconds));
  const mean = shareOf(
    sumOver(spans, ({ waitedSeconds }) => waitedSeconds),
    sumOver(spans, ({ seconds }) => seconds),
  );
  return {
    title: 'Waiting for gradients',
    summary: `${formatPercent(mean)} of the time`,
    ...overSteps(spans, steps),
    values,
    look: 'area',
    up: linear(values),
    text: (value) => short(formatPercent(value)),
    readings: spans.map(
      (span) => `${stepsOf(span)}: ${formatSeconds(span.waitedSeconds)} of ${formatSeconds(span.seconds)}`,
    ),
  };
}

function memoryChart({ bytes, forward, peakIn, stockPeakBytes }: StepMemory): Chart {
  const peak = Math.max(...bytes);
  const all = [...bytes, stockPeakBytes];
  const isForward = (at: number) => at < forward;
  const middle = forward / bytes.length;
  return {
    title: 'Memory over one step',
    summary: `${formatBytes(peak)} at most${peakIn === '' ? '' : ` (${peakIn})`}`,
    across: bytes.map((_, at) => (at + 0.5) / bytes.length),
    labels: [
      { at: middle / 2, text: 'forward' },
      { at: (1 + middle) / 2, text: 'backward' },
    ],
    values: bytes,
    look: 'area',
    up: linear(all, 1024 ** Math.floor(Math.log(Math.max(...all, 1)) / Math.log(1024))),
    text: (value) => short(formatBytes(value)),
    level:
      stockPeakBytes === 0
        ? undefined
        : { value: stockPeakBytes, text: `stock TensorFlow.js: ${formatBytes(stockPeakBytes)}` },
    readings: bytes.map((value, at) => `${isForward(at) ? 'forward' : 'backward'} pass: ${formatBytes(value)}`),
  };
}

/** Sum over all steps. */
export function sumOver(spans: readonly Span[], of: (span: Span) => number): number {
  return spans.reduce((sum, span) => sum + span.steps * of(span), 0);
}
