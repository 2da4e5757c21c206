import { AllReduceError } from '../../../communication/all-reduce-error.ts';
import type { DevicePlan } from '../../../communication/device/plan.ts';
import type { DeviceStep } from '../../../communication/device/steps.ts';
import type { Transfer } from '../../../communication/transfer-times.ts';
import type { AllReduceWatchdog, DeviceAllReduce } from '../../device-all-reduce.ts';
import { EngineError } from '../../engine.ts';
import { type Addon, type Context, isAddonError } from '../../install/addon-api.ts';
import { ncclAdvice } from '../../install/cuda/nccl.ts';
import type { Handle } from '../../tensor.ts';
import type { PackedSlice } from '../../transfers.ts';
import { allReduceOperation, engineErrorOf } from '../errors.ts';
import type { Ops, Tensor } from '../ops.ts';
import { ncclProblem, reachAdvice } from './nccl-problems.ts';

/** Two NCCL unique ids, one per communicator. */
const uniqueIdBytes = 256;

/** Keeps the cancellation flags that addon threads poll from being garbage collected. */
const watched = new Set<AllReduceWatchdog>();

/** The NCCL {@link DeviceAllReduce}. A single rank needs neither NCCL nor {@link connect}. */
export class NcclAllReduce implements DeviceAllReduce {
  readonly #addon: Addon;
  readonly #context: Context;
  readonly #ops: Pick<Ops, 'empty' | 'release'>;
  #hasLoggedWindows = false;
  #received: readonly Tensor[] = [];
  #membership: { rank: number; watch: AllReduceWatchdog } | undefined;

  constructor(addon: Addon, context: Context, ops: Pick<Ops, 'empty' | 'release'>) {
    this.#addon = addon;
    this.#context = context;
    this.#ops = ops;
  }

  get device(): string {
    return this.#attempt(() => this.#addon.allReduceNames(this.#context)[0]);
  }

  get library(): string {
    return this.#attempt(() => this.#addon.allReduceNames(this.#context)[1]);
  }

  /** Whether all ranks have peer-to-peer access to each other's memory. Always false before the third step. */
  get hasWindows(): boolean {
    return this.#attempt(() => this.#addon.allReduceHasWindows(this.#context));
  }

  getUniqueId(): Uint8Array {
    const uniqueId = new Uint8Array(uniqueIdBytes);
    this.#attempt(() => this.#addon.allReduceUniqueId(uniqueId));
    return uniqueId;
  }

  connect(
    uniqueId: Uint8Array,
    { rank, worldSize }: { rank: number; worldSize: number },
    watch: AllReduceWatchdog,
  ): void {
    this.close();
    this.#membership = { rank, watch };
    watched.add(watch);
    const { cancelled, timeoutMs } = watch;
    this.#attempt(() => this.#addon.allReduceConnect(this.#context, uniqueId, rank, worldSize, cancelled, timeoutMs));
  }

  prepare(plan: DevicePlan): void {
    this.#release();
    const { urgent, bulk } = plan.receiveElements;
    this.#received = [this.#ops.empty(urgent), this.#ops.empty(bulk)];
    const [first, second] = this.#received.map(idOf) as [number, number];
    if (this.#membership !== undefined) {
      this.#attempt(() => this.#addon.allReducePrepare(this.#context, encodePlan(plan), first, second, plan.isOneHost));
    } else if (plan.buckets.some(({ steps }) => steps.length > 0)) {
      throw new EngineError('kernelFailed', 'call connect() before preparing a multi-rank all-reduce');
    }
  }

  pack(parts: readonly PackedSlice[], buffer: Handle): void {
    const rows = parts.flatMap(({ handle, first, offset, length }) => [idOf(handle), first, offset, length]);
    this.#attempt(() => this.#addon.allReducePack(this.#context, Float64Array.from(rows), idOf(buffer)));
  }

  start(bucket: number, tensor: Handle, first: number, isTimed = false): Transfer | undefined {
    if (this.#membership === undefined) return undefined;
    const marks = this.#attempt(() => this.#addon.allReduceStart(this.#context, bucket, idOf(tensor), first, isTimed));
    const [started, ended] = marks ?? [];
    return started === undefined || ended === undefined ? undefined : { started, ended };
  }

  join(bucket: number): void {
    if (this.#membership === undefined) return;
    this.#attempt(() => this.#addon.allReduceJoin(this.#context, bucket));
  }

  waitedSeconds(): number {
    return this.#attempt(() => this.#addon.allReduceWaited(this.#context)) / 1000;
  }

  check(): void {
    if (this.#membership === undefined) return;
    this.#attempt(() => this.#addon.allReduceCheck(this.#context));
    if (this.#hasLoggedWindows || !this.hasWindows) return;
    this.#hasLoggedWindows = true;
    console.error('the ranks of this worker all-reduce through peer-to-peer GPU memory');
  }

  close(): void {
    if (this.#membership !== undefined) {
      this.#attempt(() => this.#addon.allReduceClose(this.#context));
      watched.delete(this.#membership.watch);
    }
    this.#membership = undefined;
    this.#release();
  }

  #release(): void {
    for (const tensor of this.#received) this.#ops.release(tensor);
    this.#received = [];
  }

  #attempt<T>(body: () => T): T {
    try {
      return body();
    } catch (error) {
      throw isAddonError(error) ? translateError(error, this.#membership) : error;
    }
  }
}

function translateError(
  error: Error & { code: string },
  membership: { rank: number; watch: AllReduceWatchdog } | undefined,
): unknown {
  const { message, code } = error;
  const rank = membership?.rank ?? 0;
  switch (code) {
    case 'FAILED_PRECONDITION':
      return new EngineError('engineMissing', `${message}; ${ncclAdvice}`, { cause: error });
    case 'CANCELLED':
      return new AllReduceError('peerLost', `rank ${rank} aborted the all-reduce: ${message}`, { cause: error });
    case 'DEADLINE_EXCEEDED': {
      // Blame no rank: the first to time out is not the cause.
      const seconds = (membership?.watch.timeoutMs ?? 0) / 1000;
      const advice = message.includes('connect')
        ? `${reachAdvice}, or raise communication.timeoutSeconds`
        : 'look at the logs of all ranks, or raise communication.timeoutSeconds if their steps take that long';
      return new AllReduceError('allReduceTimeout', `${message} within ${seconds} s; ${advice}`, { cause: error });
    }
    case 'ABORTED':
      return ncclProblem(message, rank);
    default:
      return engineErrorOf(allReduceOperation, error);
  }
}

function idOf(handle: Handle): number {
  return (handle as Tensor).ref;
}

/**
 * Encodes a plan for addon/gpu/all_reduce/plan.cc. A bucket is its stream, element count, step count and steps. A
 * transfer step is its message count and messages. A reduction step is 0 followed by its fields.
 */
export function encodePlan({ buckets }: DevicePlan): Float64Array {
  return Float64Array.from(
    buckets.flatMap(({ stream, elements, steps }) => [
      stream === 'urgent' ? 0 : 1,
      elements,
      steps.length,
      ...steps.flatMap(numbersOf),
    ]),
  );
}

function numbersOf(step: DeviceStep): number[] {
  if (step.kind === 'add') return [0, step.offset, step.length, step.others, step.before, step.stride];
  return [
    step.messages.length,
    ...step.messages.flatMap(({ kind, peer, place, offset, length }) => [
      kind === 'send' ? 1 : 0,
      peer,
      place === 'bucket' ? 1 : 0,
      offset,
      length,
    ]),
  ];
}
