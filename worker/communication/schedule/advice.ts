import { formatPercent } from '../../format.ts';
import type { Bucket } from '../types.ts';
import { type AllReduceInputs, planAllReduce } from './plan.ts';
import { computeSecondsOf, type Operation, predictUpdate, scaled } from './predict-step.ts';

/** A job is network-bound if it spends more than this fraction of its time waiting for the network. */
export const maxWaitedShare = 0.25;
/** The smallest speedup that justifies more nodes. A smaller speedup is within the error of the prediction. */
const minSpeedup = 1.1;

/** Quantization is recommended only above this speedup. The bar is high, since quantization changes the result. */
export const minQuantizationSpeedup = 1.25;

export interface Remedies {
  bfloat16: boolean;
  /** The bytes per value with `quantization: Int4`, if the engine implements it. */
  int4Bytes?: number | undefined;
}

/** Whether the job could run on twice the nodes with the same global batch, and with twice the global batch. */
export interface Doublings {
  nodes: boolean;
  batch: boolean;
}

/**
 * Returns advice for a job that is limited by the network between its nodes, or undefined for any other job. The advice
 * says which changes would speed up the job, and whether more nodes would help. It leaves out the sizes at which
 * the job cannot run.
 */
export function networkAdvice(
  operations: readonly Operation[],
  inputs: AllReduceInputs,
  { bfloat16, int4Bytes }: Remedies,
  canDouble: Doublings,
): string | undefined {
  const { buckets, worldSize, ranksPerHost = 1, constants } = inputs;
  const predict = (changes: Partial<AllReduceInputs>, changed = operations) =>
    predictUpdate(changed, planAllReduce({ ...inputs, ...changes }), changes.constants ?? constants);
  const { seconds, waitedSeconds } = predict({});
  if (worldSize <= ranksPerHost || waitedSeconds <= maxWaitedShare * seconds) return undefined;

  const isBetween = ({ level }: Bucket) => level !== 'withinPod';
  const isQuantized = buckets.some(({ phase }) => phase === 'all-to-all');
  const speedupWith = (elementBytes: number, applies: (bucket: Bucket) => boolean) => {
    const smaller = buckets.map((each) => (isBetween(each) && applies(each) ? { ...each, elementBytes } : each));
    return isQuantized ? 1 : seconds / predict({ buckets: smaller }).seconds;
  };
  const passes = operations.filter(({ kind }) => kind === 'forward' || kind === 'backward');
  // Whether data crosses the network only once per optimizer update. This is false with `Full` sharding, which sends
  // data in every micro-batch. To detect `Full` sharding, look for a `betweenPods` bucket with a `region` (a shared
  // buffer), because no other strategy has such buckets.
  const crossesOnce = !buckets.some(({ level, region }) => level === 'betweenPods' && region !== undefined);
  const faster = {
    ...constants,
    betaSecondsPerByte: constants.betaSecondsPerByte / 2,
    allReduceTimes: constants.allReduceTimes?.map((time) => ({ ...time, bytes: 2 * time.bytes })),
  };
  const int4Speedup = int4Bytes !== undefined && crossesOnce ? speedupWith(int4Bytes, () => true) : 1;
  const speedups = {
    'communication.quantization: Int4': int4Speedup > minQuantizationSpeedup ? int4Speedup : 1,
    'communication.gradientPrecision: BFloat16': bfloat16 ? speedupWith(2, ({ parts }) => parts.length > 0) : 1,
    'twice the globalBatchSize':
      crossesOnce && canDouble.batch ? (2 * seconds) / (seconds + computeSecondsOf(passes)) : 1,
    'twice the bandwidth': seconds / predict({ constants: faster }).seconds,
  };
  const gains = Object.entries(speedups).flatMap(([change, speedup]) =>
    speedup < 1.01 ? [] : `${speedup.toFixed(2)}× with ${change}`,
  );
  const spread = buckets.map((each) => (each.shards && isBetween(each) ? { ...each, shards: 2 * each.shards } : each));
  const doubled = seconds / predict({ worldSize: 2 * worldSize, buckets: spread }, scaled(operations, 0.5)).seconds;
  const nodes = `twice the nodes at the same globalBatchSize give ${doubled.toFixed(2)}×`;
  const nodesAdvice = doubled < minSpeedup ? `More nodes would not help: ${nodes}.` : `In comparison, ${nodes}.`;
  return [
    `The job waits for the network for ${formatPercent(waitedSeconds / seconds)} of its time.`,
    ...(gains.length === 0 ? [] : [`Predicted throughput: ${gains.join(', ')}.`]),
    ...(canDouble.nodes ? [nodesAdvice] : []),
  ].join(' ');
}
