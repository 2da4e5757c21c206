import { chunks } from '../collective/chunks.ts';
import { programOf } from '../collective/program.ts';
import type { Step } from '../collective/step.ts';
import { alignment, type Collective, type Phase, type Ranks } from '../types.ts';

/** A message between two GPUs. Offsets and lengths are in elements. */
export interface Message {
  kind: 'send' | 'receive';
  peer: number;
  /** The local buffer that holds the payload: the bucket or the receive buffer. */
  place: 'bucket' | 'received';
  offset: number;
  length: number;
}

/** One GPU operation on a bucket. Steps run sequentially. */
export type DeviceStep =
  /** Concurrent sends and receives, issued as one NCCL group. */
  | { kind: 'transfer'; messages: readonly Message[] }
  /**
   * Reduces `length` elements of the bucket in place, in the order of schedule/tree.ts. The receive buffer holds
   * `others` inputs in rank order, `stride` elements apart. The first `before` of them come from lower ranks.
   */
  | { kind: 'add'; offset: number; length: number; others: number; before: number; stride: number };

/** Parameters of a bucket's all-reduce on one GPU. */
export interface DeviceShape extends Ranks {
  collective: Collective;
  /** Runs only this phase of two-shot. The bucket must then fit the receive buffer. */
  phase?: Phase | undefined;
  elements: number;
  /** Receive buffer size in elements, a multiple of 16 × `worldSize`. Larger buckets take several rounds. */
  receiveElements: number;
  rank: number;
}

/**
 * One GPU's steps for an in-place all-reduce of a bucket. Uses the same programs as CPUs, batched into as few transfers
 * as possible.
 */
export function deviceSteps(shape: DeviceShape): DeviceStep[] {
  const { collective, elements, rank, worldSize } = shape;
  if (worldSize === 1) return [];
  return chunks(0, elements, roundElements(shape)).flatMap(({ offset, length }) =>
    withTransfers(programOf(collective, { ...shape, elements: length, chunkElements: length }), offset, rank),
  );
}

/**
 * Elements per round. For one-shot, the receive buffer must hold the inputs of all peers at once. Other collectives
 * need space for one input.
 */
function roundElements({ collective, receiveElements, worldSize }: DeviceShape): number {
  const localGradients = collective === 'one-shot' ? worldSize - 1 : 1;
  const unit = localGradients === 1 ? alignment * worldSize : alignment;
  const maxElements = Math.floor(receiveElements / localGradients / unit) * unit;
  if (maxElements > 0) return maxElements;
  throw new RangeError(`${receiveElements} elements are too small a receive buffer for ${worldSize} ranks`);
}

/**
 * Converts a program to device steps. Sends and the receives that follow are merged into one transfer, unless their
 * content types differ, since a reduction must then run in between.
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
