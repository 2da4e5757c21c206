import { type AllReducePlan, alignment, type Bucket } from '../types.ts';
import { type DeviceShape, type DeviceStep, deviceSteps } from './steps.ts';

/**
 * Communication streams, separate from the compute stream. Each has its own NCCL communicator. Gradients of the first
 * layers are ready last but needed first, so they bypass the others on the urgent stream.
 */
export type AllReduceStream = 'urgent' | 'bulk';

/** The all-reduce steps of one rank's GPU, per bucket. */
export interface DevicePlan {
  /** Size of each stream's receive buffer, in elements; 0 if no bucket uses the stream. */
  receiveElements: Readonly<Record<AllReduceStream, number>>;
  /** Whether all ranks share a host. With peer-to-peer access, their GPUs then reduce directly and ignore `steps`. */
  isOneHost: boolean;
  buckets: readonly { stream: AllReduceStream; elements: number; steps: readonly DeviceStep[] }[];
}

/** Maximum fraction of bytes on the urgent stream. With more, urgent buckets would delay each other. */
const urgentShare = 1 / 8;

/** Plans one rank's all-reduce. All ranks must pass the same arguments, except for `rank`. */
export function planDeviceAllReduce(
  { worldSize, ranksPerHost, order, buckets }: AllReducePlan,
  rank: number,
): DevicePlan {
  const streams = streamsOf(buckets, order);
  const receiveElements = receiveBuffers(buckets, worldSize, order);
  return {
    receiveElements,
    // The peer access kernel only all-reduces.
    isOneHost: ranksPerHost >= worldSize && buckets.every(({ phase }) => phase === undefined),
    buckets: buckets.map(({ elements, collective, elementBytes, phase }, at) => {
      const stream = streams[at] as AllReduceStream;
      const shape = {
        collective,
        phase,
        elements,
        receiveElements: receiveElements[stream],
        rank,
        worldSize,
        ranksPerHost,
      };
      return {
        stream,
        elements,
        steps: elements === 0 ? [] : deviceSteps(elementBytes === 2 ? singleStage(shape) : shape),
      };
    }),
  };
}

/**
 * Recursive doubling and hierarchical two-shot send partial sums. In bfloat16 those would be rounded, and the result
 * would depend on the algorithm.
 */
function singleStage(shape: DeviceShape): DeviceShape {
  return shape.collective === 'one-shot' ? shape : { ...shape, collective: 'two-shot', ranksPerHost: 1 };
}

/** Receive buffer sizes in elements. Each buffer fits the largest bucket of its stream, independent of world size. */
export function receiveBuffers(
  buckets: readonly Bucket[],
  worldSize: number,
  order: AllReducePlan['order'],
): DevicePlan['receiveElements'] {
  const streams = streamsOf(buckets, order);
  const unit = alignment * worldSize;
  const largest = (stream: AllReduceStream) =>
    worldSize === 1 ? 0 : Math.max(0, ...buckets.map(({ elements }, at) => (streams[at] === stream ? elements : 0)));
  return {
    urgent: Math.ceil(largest('urgent') / unit) * unit,
    bulk: Math.ceil(largest('bulk') / unit) * unit,
  };
}

/** The stream of each bucket. Buckets are in the order in which the next forward pass needs them. */
function streamsOf(buckets: readonly Bucket[], order: AllReducePlan['order']): AllReduceStream[] {
  const total = buckets.reduce((sum, { elements }) => sum + elements, 0);
  let before = 0;
  return buckets.map(({ elements }) => {
    before += elements;
    return order === 'Priority' && before <= urgentShare * total ? 'urgent' : 'bulk';
  });
}
