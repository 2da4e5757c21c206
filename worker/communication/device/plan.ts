import type { AllReducePlan, Bucket } from '../types.ts';
import { type DeviceStep, deviceSteps } from './steps.ts';

/**
 * The streams that exchange gradients, beside the one that computes. Each has an NCCL communicator of its own. The
 * gradients of the first layers are ready last and needed first, so they overtake the others on the urgent stream.
 */
export type AllReduceStream = 'urgent' | 'bulk';

/** What the GPU of one rank does for each bucket. */
export interface DevicePlan {
  /** Size of each stream's receive buffer, in elements; 0 if no bucket uses the stream. */
  receiveElements: Readonly<Record<AllReduceStream, number>>;
  /** All ranks are on one host. If their GPUs reach each other's memory, they add gradients there, and need no steps. */
  isOneHost: boolean;
  buckets: readonly { stream: AllReduceStream; elements: number; steps: readonly DeviceStep[] }[];
}

/** Largest share of all bytes on the urgent stream. With more, urgent buckets would wait for each other. */
const urgentShare = 1 / 8;

/** In elements: the part of each rank begins at a multiple of 64 bytes. */
const alignment = 16;

/** Plans the exchange of one rank. Plans fit each other if all ranks use the same arguments, except `rank`. */
export function planDeviceAllReduce(
  { worldSize, ranksPerHost, order, buckets }: AllReducePlan,
  rank: number,
): DevicePlan {
  const streams = streamsOf(buckets, order);
  const receiveElements = receiveBuffers(buckets, worldSize, order);
  return {
    receiveElements,
    isOneHost: ranksPerHost >= worldSize,
    buckets: buckets.map(({ elements, collective }, at) => {
      const stream = streams[at] as AllReduceStream;
      const shape = { collective, elements, receiveElements: receiveElements[stream], rank, worldSize, ranksPerHost };
      return { stream, elements, steps: elements === 0 ? [] : deviceSteps(shape) };
    }),
  };
}

/**
 * Sizes of the receive buffers, in elements. Each holds as much as the largest bucket of its stream, however many ranks
 * there are.
 */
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
