import { type Tensor, tf } from '../../engine/tf.ts';
import type { MetricFunction, Metrics, ValidationOptions } from '../../program/define.ts';
import { asGraphError, GraphError } from '../graph-error.ts';
import { adviceOnArguments, scalarOf } from './loss.ts';
import { type Answer, measured } from './metric-by-name.ts';
import type { Objective } from './objective.ts';

/** A metric is `sum` / `count`. For several batches, sums and counts are added first. */
export interface Measure {
  name: string;
  sum: Tensor;
  count: Tensor;
}

/** The predictions for a batch of validation samples, and the right answers. */
export interface Answers {
  /** `y` is undefined if batches have none for the output. */
  outputs: readonly (Omit<Answer, 'y'> & { name: string; y: Tensor | undefined })[];
  objective: Objective;
  /** In the order of the objective's targets. */
  fed: readonly Tensor[];
}

/** The y of an output. Undefined if batches have none. */
export function yOf({ whole, terms, targets }: Objective, fed: readonly Tensor[], output: number, name: string) {
  if (whole === undefined) return fed[terms.find((term) => term.output === output)?.y ?? -1];
  return fed[targets.findIndex((target) => target.part === 'y' && target.name === name)];
}

/** The metrics that the program asks for besides the loss. Throws {@link GraphError} if one does not fit the model. */
export function measuresOf(metrics: ValidationOptions['metrics'], answers: Answers): Measure[] {
  if (metrics === undefined) return [];
  const { outputs } = answers;
  const samples = outputs[0]?.prediction.shape[0] as number;
  const prefixOf = (name: string) => (outputs.length === 1 ? '' : `${name}_`);
  if (isList(metrics)) {
    const answered = outputs.filter(({ y }) => y !== undefined);
    const named = (answered.length > 0 ? answered : outputs).flatMap((output) =>
      namedOf(metrics, output, prefixOf(output.name)),
    );
    return [...named, ...ownOf(metrics, together(answers), samples)];
  }
  const names = outputs.map(({ name }) => name);
  const unknown = Object.keys(metrics).filter((name) => !names.includes(name));
  if (unknown.length > 0) {
    const advice = 'a list of metrics has the name of the layer that its output comes from';
    throw refused(`names ${unknown.join(', ')}, and the outputs of the model are ${names.join(', ')}; ${advice}`);
  }
  return outputs.flatMap((output) => {
    const list = metrics[output.name] ?? [];
    return [...namedOf(list, output, prefixOf(output.name)), ...ownOf(list, output, samples, prefixOf(output.name))];
  });
}

/** Makes a metric of a mean over the samples of a batch. */
export function meanOf(name: string, mean: Tensor, samples: number): Measure {
  return { name, sum: tf.mul(tf.cast(mean, 'float32'), samples), count: tf.scalar(samples) };
}

const isList = (metrics: NonNullable<ValidationOptions['metrics']>): metrics is Metrics => Array.isArray(metrics);
const refused = (why: string) => new GraphError('unsupported', `validation.metrics ${why}`);

function namedOf(metrics: Metrics, output: Answers['outputs'][number], prefix: string): Measure[] {
  return metrics.flatMap((metric) => {
    if (typeof metric !== 'string') return [];
    const { y } = output;
    if (y === undefined) throw refused(`has ${metric} for ${output.name}, and batches have no y for that output`);
    try {
      return [{ name: `${prefix}${metric}`, ...measured(metric, { ...output, y }) }];
    } catch (error) {
      throw asGraphError(`metric ${metric}`, error);
    }
  });
}

interface Given {
  y: unknown;
  prediction: unknown;
}

/** The arguments of metric functions that are not for a single output. Loss functions get the same. */
function together({ outputs, objective, fed }: Answers): Given {
  const named = objective.targets.flatMap(({ part, name }, at) => (part === 'y' ? [[name, fed[at]] as const] : []));
  const isSingle = named.length === 1 && named[0]?.[0] === 'y';
  const predictions = outputs.map(({ prediction }) => prediction);
  return {
    y: named.length === 0 ? undefined : isSingle ? fed[0] : Object.fromEntries(named),
    prediction: predictions.length === 1 ? predictions[0] : predictions,
  };
}

/** Computes those metrics that are functions of the program. */
function ownOf(metrics: Metrics, { y, prediction }: Given, samples: number, prefix = ''): Measure[] {
  const functions = metrics.flatMap((metric) => (typeof metric === 'string' ? [] : Object.entries(metric)));
  return functions.map(([name, metric]) => {
    let returned: unknown;
    try {
      returned = (metric as MetricFunction<unknown, unknown>)(tf, y, prediction);
    } catch (error) {
      throw asGraphError(`metric ${name}`, error, adviceOnArguments(metric));
    }
    return meanOf(`${prefix}${name}`, scalarOf(`the metric ${name}`, returned), samples);
  });
}
