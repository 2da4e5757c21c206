import { downsample, type History, type Span, type ValidationResult } from '../../../checkpoint/history.ts';
import {
  formatBytes,
  formatInteger,
  formatMetric,
  formatPercent,
  formatRate,
  formatSeconds,
  isAccuracy,
} from '../../../format.ts';
import type { StepMemory } from '../../../memory/profile.ts';
import type { Chart } from './chart.ts';
import { fractionScale, linear, linearOrLogarithmic, lossScale, type Scale, stepScale } from './scale.ts';

/** The charts of a run. Charts without data are omitted. */
export function chartsOf(history: History): Chart[] {
  const { spans, validations, memory, recycling, workers } = history;
  const [first] = spans;
  const last = spans.at(-1);
  const memoryCharts = memory === undefined || memory.bytes.length === 0 ? [] : [memoryChart(memory, recycling)];
  if (first === undefined || last === undefined) return memoryCharts;
  const steps = stepScale(first.step - first.steps, last.step);
  const smoothedSpans = smoothed(spans);
  const metrics = Object.keys(validations.at(-1)?.metrics ?? {}).filter((name) => name !== 'loss');
  return [
    lossChart(spans, validations, steps),
    ...(validations.length > 1 ? metrics.map((name) => metricChart(name, validations, steps)) : []),
    ...optimizerChart('learningRate', spans, steps),
    ...optimizerChart('gradientNorm', spans, steps),
    speedChart(smoothedSpans, steps, history),
    ...(workers > 1 ? [waitingChart(smoothedSpans, steps, history.stepTime)] : []),
    ...memoryCharts,
  ];
}

/** Averages adjacent steps, because individual step times are noisy. */
function smoothed(spans: readonly Span[]): readonly Span[] {
  return spans.length > 64 ? smoothed(downsample(spans)) : spans;
}

const short = (text: string) => text.replace(/(\.\d*?)0+(?!\d)/, '$1').replace(/\.(?!\d)/, '');
const threeDigits = (value: number) => String(Number(value.toPrecision(3)));

function stepAxis(spans: readonly Span[], steps: Scale): Pick<Chart, 'positions' | 'labels'> {
  return {
    positions: spans.map((span) => steps.position(span.step - (span.steps - 1) / 2)),
    labels: stepLabels(steps),
  };
}

function stepLabels(steps: Scale): Chart['labels'] {
  return steps.ticks.map((step) => ({ at: steps.position(step), text: step === 0 ? 'start' : formatInteger(step) }));
}

function stepsOf({ step, steps }: Span): string {
  return steps === 1
    ? `step ${formatInteger(step)}`
    : `steps ${formatInteger(step - steps + 1)} to ${formatInteger(step)}`;
}

/** Summarizes a series as "from X to Y". If Y is a mean over several steps, the text also names these steps. */
function describeTrend(spans: readonly Span[], values: readonly number[]): string {
  const first = threeDigits(values[0]!);
  const last = threeDigits(values.at(-1)!);
  const end = spans.at(-1)!;
  return (values.length === 1 ? last : `from ${first} to ${last}`) + (end.steps > 1 ? ` in ${stepsOf(end)}` : '');
}

function optimizerChart(name: 'learningRate' | 'gradientNorm', all: readonly Span[], steps: Scale): Chart[] {
  const spans = all.filter((span) => span[name] !== undefined);
  if (spans.length === 0) return [];
  const values = spans.map((span) => span[name]!);
  const yScale = name === 'learningRate' ? linear(values) : linearOrLogarithmic(values);
  const readings = spans.map((span, at) => `${stepsOf(span)}: ${threeDigits(values[at]!)}`);
  const chart = { title: humanize(name), summary: describeTrend(spans, values), values, yScale, readings };
  return [{ ...chart, ...stepAxis(spans, steps), kind: 'line', text: threeDigits }];
}

function lossChart(spans: readonly Span[], validations: readonly ValidationResult[], steps: Scale): Chart {
  const values = spans.map(({ loss }) => loss);
  const validationData = validations.map(({ metrics }) => metrics['loss'] ?? 0);
  const validation = validationData.length === 0 ? '' : `; validation ${threeDigits(validationData.at(-1) ?? 0)}`;
  return {
    title: 'Loss',
    summary: describeTrend(spans, values) + validation,
    ...stepAxis(spans, steps),
    values,
    kind: 'line',
    ...(validationData.length > 0 && {
      second: {
        names: ['training', 'validation'],
        positions: validations.map(({ step }) => steps.position(step)),
        values: validationData,
      },
    }),
    yScale: lossScale([...values, ...validationData]),
    text: threeDigits,
    readings: spans.map((span) => {
      const known = validations.findLast(({ step }) => step <= span.step);
      const more =
        known && `; validation after step ${formatInteger(known.step)}: ${threeDigits(known.metrics['loss'] ?? 0)}`;
      return `${stepsOf(span)}: ${threeDigits(span.loss)}${more ?? ''}`;
    }),
  };
}

function humanize(name: string): string {
  const words = name.replaceAll('_', ' ').replaceAll(/(?<=[a-z\d])[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
  return words.charAt(0).toUpperCase() + words.slice(1);
}

function metricChart(name: string, validations: readonly ValidationResult[], steps: Scale): Chart {
  const found = validations.flatMap(({ step, metrics }) => {
    const value = metrics[name];
    return value === undefined ? [] : [{ step, value }];
  });
  const values = found.map(({ value }) => value);
  const isFraction = isAccuracy(name);
  return {
    title: `${humanize(name)} on validation data`,
    summary: `${formatMetric(name, values.at(-1) ?? 0)} at the end`,
    positions: found.map(({ step }) => steps.position(step)),
    labels: stepLabels(steps),
    values,
    kind: 'line',
    yScale: isFraction ? fractionScale(values) : linear(values),
    text: (value) => (isFraction ? short(formatPercent(value)) : threeDigits(value)),
    readings: found.map(({ step, value }) => `after step ${formatInteger(step)}: ${formatMetric(name, value)}`),
  };
}

function speedChart(spans: readonly Span[], steps: Scale, { globalBatchSize, tokensPerStep }: History): Chart {
  const text = (rate: number) => (rate < 1000 ? formatRate(rate) : formatInteger(rate));
  const values = spans.map(({ seconds }) => (tokensPerStep ?? globalBatchSize) / Math.max(seconds, 1e-9));
  const meanOf = (perStep: number) => text(sumOver(spans, () => perStep) / sumOver(spans, ({ seconds }) => seconds));
  const samples = tokensPerStep === undefined ? '' : `; ${meanOf(globalBatchSize)} samples/s`;
  return {
    title: tokensPerStep === undefined ? 'Samples per second' : 'Tokens per second, with padding',
    summary: `${meanOf(tokensPerStep ?? globalBatchSize)} on average${samples}`,
    ...stepAxis(spans, steps),
    values,
    kind: 'line',
    yScale: linear(values),
    text: (rate) => short(text(rate)),
    readings: spans.map((span, at) => `${stepsOf(span)}: ${text(values[at]!)}`),
  };
}

function waitingChart(spans: readonly Span[], steps: Scale, stepTime: History['stepTime']): Chart {
  const fractionOf = (waited: number, all: number) => waited / Math.max(all, 1e-9);
  const values = spans.map(({ waitedSeconds, seconds }) => fractionOf(waitedSeconds, seconds));
  // The curve may also cover earlier attempts, but the page gives only one mean.
  const mean = stepTime && fractionOf(stepTime.parts['communication'] ?? 0, stepTime.seconds);
  return {
    title: 'Exposed communication',
    summary: mean === undefined ? '' : `${formatPercent(mean)} of the time`,
    ...stepAxis(spans, steps),
    values,
    kind: 'area',
    yScale: linear(values),
    text: (value) => short(formatPercent(value)),
    readings: spans.map(
      (span) => `${stepsOf(span)}: ${formatSeconds(span.waitedSeconds)} of ${formatSeconds(span.seconds)}`,
    ),
  };
}

function memoryChart({ bytes, forward, peakIn }: StepMemory, recycling: History['recycling']): Chart {
  const peak = Math.max(...bytes);
  // Draw the baseline only if the curve is the plan that was compared with it. Otherwise the gap between them would
  // also show the saving of recomputation, or the error of an estimate.
  const withoutRecyclingBytes = recycling?.withRecyclingBytes === peak ? recycling.withoutRecyclingBytes : undefined;
  const all = [...bytes, withoutRecyclingBytes ?? 0];
  const isForward = (at: number) => at < forward;
  const middle = forward / bytes.length;
  return {
    title: 'Memory over one step',
    summary: `${formatBytes(peak)} at most${peakIn === '' ? '' : ` (${peakIn})`}`,
    positions: bytes.map((_, at) => (at + 0.5) / bytes.length),
    labels: [
      { at: middle / 2, text: 'forward' },
      { at: (1 + middle) / 2, text: 'backward' },
    ],
    values: bytes,
    kind: 'area',
    yScale: linear(all, 1024 ** Math.floor(Math.log(Math.max(...all, 1)) / Math.log(1024))),
    text: (value) => short(formatBytes(value)),
    level:
      withoutRecyclingBytes === undefined
        ? undefined
        : { value: withoutRecyclingBytes, text: `without recycling: ${formatBytes(withoutRecyclingBytes)}` },
    readings: bytes.map((value, at) => `${isForward(at) ? 'forward' : 'backward'} pass: ${formatBytes(value)}`),
  };
}

export function sumOver(spans: readonly Span[], of: (span: Span) => number): number {
  return spans.reduce((sum, span) => sum + span.steps * of(span), 0);
}
