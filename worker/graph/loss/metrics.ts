import { type Tensor, tf } from '../../engine/tf.ts';
import { asGraphError, GraphError } from '../../errors/graph-error.ts';
import type { MetricFunction, Metrics, ValidationOptions } from '../../program/define.ts';
import { builtinMetric, type MetricInput, meanStatistics, type Statistics } from './builtin-metrics.ts';
import { jointArguments, signatureAdvice } from './loss.ts';
import { parseMeans } from './mean.ts';
import type { Objective } from './objective.ts';
import type { CustomLossCall } from './resized-traces.ts';
import type { MetricLayout } from './statistics.ts';

interface MetricTensors extends Statistics {
  name: string;
}

export interface MetricInputs {
  /** The model's outputs. `y` is an output's target, or undefined if the batch has no target for that output. */
  outputs: readonly (Omit<MetricInput, 'y'> & { name: string; y: Tensor | undefined })[];
  objective: Objective;
  /** The batch's tensor for each entry of `objective.targets`. */
  fed: readonly Tensor[];
  /** Called before each custom metric is evaluated. `what` names it in errors. */
  onCustomMetric: (what: string, call: CustomLossCall) => void;
}

/** Returns the target tensor `y` of a model output, or undefined if the batch has no target for that output. */
export function yOf({ jointLoss, terms, targets }: Objective, fed: readonly Tensor[], output: number, name: string) {
  if (jointLoss === undefined) return fed[terms.find((term) => term.output === output)?.y ?? -1];
  return fed[targets.findIndex((target) => target.part === 'y' && target.name === name)];
}

/** Computes the validation metrics, except the loss. Throws {@link GraphError} if a metric does not fit the model. */
export function computeMetrics(metrics: ValidationOptions['metrics'], inputs: MetricInputs): MetricTensors[] {
  if (metrics === undefined) return [];
  const { outputs, objective, fed, onCustomMetric } = inputs;
  const samples = outputs[0]?.prediction.shape[0] as number;
  const prefixOf = (name: string) => (outputs.length === 1 ? '' : `${name}_`);
  const customOf = (list: Metrics, given: Record<'y' | 'prediction', unknown>, prefix = '') =>
    customCalls(list, given).map(({ name, call }) => {
      onCustomMetric(`the metric ${name}`, call);
      return { name: `${prefix}${name}`, ...meanStatistics(call.loss(call.given), samples) };
    });
  if (isList(metrics)) {
    const labeled = outputs.filter(({ y }) => y !== undefined);
    const named = (labeled.length > 0 ? labeled : outputs).flatMap((output) =>
      builtinMetrics(metrics, output, prefixOf(output.name)),
    );
    const predictions = outputs.map(({ prediction }) => prediction);
    return [...named, ...customOf(metrics, jointArguments(objective.targets, fed, predictions))];
  }
  const names = outputs.map(({ name }) => name);
  const unknown = Object.keys(metrics).filter((name) => !names.includes(name));
  if (unknown.length > 0) {
    const advice = 'key each list of metrics by the name of its output layer';
    throw metricsError(`names ${unknown.join(', ')}, and the outputs of the model are ${names.join(', ')}; ${advice}`);
  }
  return outputs.flatMap((output) => {
    const list = metrics[output.name] ?? [];
    return [...builtinMetrics(list, output, prefixOf(output.name)), ...customOf(list, output, prefixOf(output.name))];
  });
}

/** The maximum number of counters across all metrics. The counters are sent as doubles in one message of 1 MiB. */
const maxStatistics = 128_000;

/** Concatenates the statistics of all metrics. Throws {@link GraphError} if there are too many to report. */
export function packStatistics(all: readonly MetricTensors[]): { metrics: MetricLayout[]; numbers: Tensor } {
  const numbers = tf.concat(all.map(({ sums }) => tf.reshape(sums, [-1])));
  if (numbers.size > maxStatistics)
    throw metricsError(
      `needs ${numbers.size} counters, but the limit is ${maxStatistics}; remove an auc or a per-class metric`,
    );
  const metrics = all.map(({ sums, ...metric }) => ({ ...metric, rows: sums.shape[0], size: sums.size }));
  return { metrics, numbers };
}

const isList = (metrics: NonNullable<ValidationOptions['metrics']>): metrics is Metrics => Array.isArray(metrics);
const metricsError = (why: string) => new GraphError('unsupported', `validation.metrics ${why}`);

function builtinMetrics(metrics: Metrics, output: MetricInputs['outputs'][number], prefix: string): MetricTensors[] {
  return metrics.flatMap((metric) => {
    if (typeof metric !== 'string') return [];
    const { y } = output;
    if (y === undefined) throw metricsError(`has ${metric} for ${output.name}, and batches have no y for that output`);
    try {
      return [{ name: `${prefix}${metric}`, ...builtinMetric(metric, { ...output, y }) }];
    } catch (error) {
      throw asGraphError(`metric ${metric}`, error);
    }
  });
}

function customCalls(
  metrics: Metrics,
  { y, prediction }: Record<'y' | 'prediction', unknown>,
): { name: string; call: CustomLossCall }[] {
  const functions = metrics.flatMap((metric) => (typeof metric === 'string' ? [] : Object.entries(metric)));
  return functions.map(([name, metric]) => {
    const loss: CustomLossCall['loss'] = (given) => {
      let returned: unknown;
      try {
        returned = (metric as MetricFunction<unknown, unknown>)(tf, given.y, given.prediction);
      } catch (error) {
        throw asGraphError(`metric ${name}`, error, signatureAdvice(metric));
      }
      return parseMeans(`the metric ${name}`, returned);
    };
    return { name, call: { loss, given: { y, prediction, weight: undefined } } };
  });
}
