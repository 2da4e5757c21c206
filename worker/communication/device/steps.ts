import { chunks } from '../collective/chunks.ts';
import { programOf } from '../collective/program.ts';
import type { Step } from '../collective/step.ts';
import type { Collective, Ranks } from '../types.ts';

/** A message between two GPUs. Offsets and lengths are in elements. */
export interface Message {
  kind: 'send' | 'receive';
  peer: number;
  /** Where its numbers are on this GPU: in the bucket, or in the receive buffer. */
  place: 'bucket' | 'received';
  offset: number;
  length: number;
}

/** One step of a GPU for a bucket. It ends before the next begins. */
export type DeviceStep =
  /** Sends and receives messages at the same time, as one group of NCCL. */
  | { kind: 'transfer'; messages: readonly Message[] }
  /**
   * Adds the local gradients of several ranks to `length` elements of the bucket, in the order of schedule/tree.ts. This
   * rank's local gradient is in the bucket, and the sum replaces it. Those of the `others` are in the receive buffer, in
   * the order of their ranks and `stride` elements apart. `before` of them belong to ranks before this one.
   */
  | { kind: 'add'; offset: number; length: number; others: number; before: number; stride: number };

/** A bucket, and the rank whose GPU exchanges it. */
export interface DeviceShape extends Ranks {
  collective: Collective;
  elements: number;
  /** Size of the receive buffer in elements, a multiple of 16 for each rank. Larger buckets take several rounds. */
  receiveElements: number;
  rank: number;
}

/** In elements: regions begin at multiples of 64 bytes, so that kernels can load several numbers at once. */
const alignment = 16;

/**
 * The steps by which the GPU of one rank sums a bucket over all ranks, in place. They follow the same programs as
 * threads on CPUs do, with as few transfers as possible.
 */
export function deviceSteps(shape: DeviceShape): DeviceStep[] {
  const { collective, elements, rank, worldSize } = shape;
  if (worldSize === 1) return [];
  return chunks(0, elements, roundElements(shape)).flatMap(({ offset, length }) =>
    withTransfers(programOf(collective, { ...shape, elements: length, chunkElements: length }), offset, rank),
  );
}

/**
 * Elements that are exchanged in one round. In a one-shot the receive buffer holds the local gradients of all other
 * ranks at once, otherwise only as much as one local gradient.
 */
function roundElements({ collective, receiveElements, worldSize }: DeviceShape): number {
  const localGradients = collective === 'one-shot' ? worldSize - 1 : 1;
  const unit = localGradients === 1 ? alignment * worldSize : alignment;
  const most = Math.floor(receiveElements / localGradients / unit) * unit;
  if (most > 0) return most;
  throw new RangeError(`${receiveElements} elements are no receive buffer for ${worldSize} ranks`);
}

/**
 * Turns a program into steps. Sends and the receives after them become one transfer, unless one carries local gradients
 * and the other sums: between these, something has to be added.
 */
function withTransfers(program: readonly Step[], first: number, rank: number): DeviceStep[] {
  const steps: DeviceStep[] = [];
  let messages: Message[] = [];
  for (const [at, step] of program.entries()) {
    if (step.kind === 'flush') continue;
    const region = { offset: first + step.offset, length: step.length };
    const stride = Math.ceil(step.length / alignment) * alignment;
    if (step.kind === 'add') {
      const { ranks } = step;
      steps.push({ kind: 'add', ...region, others: ranks.length - 1, before: ranks.indexOf(rank), stride });
      continue;
    }
    const before = program[at - 1];
    const isSame = before !== undefined && 'content' in before && before.content === step.content;
    if (!isSame || (before.kind === 'receive' && step.kind === 'send')) {
      messages = [];
      steps.push({ kind: 'transfer', messages });
    }
    if (step.kind === 'send') {
      messages.push(...step.to.map((peer): Message => ({ kind: 'send', peer, place: 'bucket', ...region })));
    } else if (step.content === 'sum') {
      messages.push({ kind: 'receive', peer: step.from, place: 'bucket', ...region });
    } else {
      const { ranks } = program.slice(at).find(({ kind }) => kind === 'add') as Extract<Step, { kind: 'add' }>;
      const offset = ranks.filter((one) => one !== rank).indexOf(step.from) * stride;
      messages.push({ kind: 'receive', peer: step.from, place: 'received', offset, length: step.length });
    }
  }
  return steps;
}
