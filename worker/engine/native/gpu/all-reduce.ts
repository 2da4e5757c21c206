import { AllReduceError } from '../../../communication/all-reduce-error.ts';
import type { DevicePlan } from '../../../communication/device/plan.ts';
import type { Transfer } from '../../../communication/transfer-times.ts';
import type { AllReduceWatch, DeviceAllReduce } from '../../device-all-reduce.ts';
import { EngineError } from '../../engine.ts';
import { type Addon, type Context, isAddonError } from '../../install/addon-api.ts';
import { ncclAdvice } from '../../install/cuda/nccl.ts';
import type { Handle } from '../../tensor.ts';
import type { SentPart } from '../../transfers.ts';
import { engineErrorOf, exchanging } from '../errors.ts';
import type { Ops, Tensor } from '../ops.ts';
import { allReduceNumbers } from './all-reduce-numbers.ts';
import { ncclProblem, reachAdvice } from './nccl-problems.ts';

/** Two unique ids of NCCL, one for each communicator. */
const uniqueIdBytes = 256;

/** Keeps the memory that threads of the addon read from being garbage collected. */
const watched = new Set<AllReduceWatch>();

/** The {@link DeviceAllReduce} by NCCL. A single rank needs neither NCCL nor {@link connect}. */
export class NcclAllReduce implements DeviceAllReduce {
  readonly #addon: Addon;
  readonly #context: Context;
  readonly #ops: Pick<Ops, 'empty' | 'release'>;
  #hasToldOfWindows = false;
  #received: readonly Tensor[] = [];
  #company: { rank: number; watch: AllReduceWatch } | undefined;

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

  /** Whether this GPU and those of all other ranks reach each other's memory. They do not know before the third step. */
  get hasWindows(): boolean {
    return this.#attempt(() => this.#addon.allReduceHasWindows(this.#context));
  }

  invite(): Uint8Array {
    const uniqueId = new Uint8Array(uniqueIdBytes);
    this.#attempt(() => this.#addon.allReduceUniqueId(uniqueId));
    return uniqueId;
  }

  connect(uniqueId: Uint8Array, { rank, worldSize }: { rank: number; worldSize: number }, watch: AllReduceWatch): void {
    this.close();
    this.#company = { rank, watch };
    watched.add(watch);
    const { cancelled, timeoutMs } = watch;
    this.#attempt(() => this.#addon.allReduceConnect(this.#context, uniqueId, rank, worldSize, cancelled, timeoutMs));
  }

  prepare(plan: DevicePlan): void {
    this.#release();
    const { urgent, bulk } = plan.receiveElements;
    this.#received = [this.#ops.empty(urgent), this.#ops.empty(bulk)];
    const [first, second] = this.#received.map(idOf) as [number, number];
    if (this.#company !== undefined) {
      this.#attempt(() =>
        this.#addon.allReducePrepare(this.#context, allReduceNumbers(plan), first, second, plan.isOneHost),
      );
    } else if (plan.buckets.some(({ steps }) => steps.length > 0)) {
      throw new EngineError('kernelFailed', 'gradients are exchanged with other ranks only after they have connected');
    }
  }

  pack(parts: readonly SentPart[], buffer: Handle): void {
    const rows = parts.flatMap(({ handle, first, offset, length }) => [idOf(handle), first, offset, length]);
    this.#attempt(() => this.#addon.allReducePack(this.#context, Float64Array.from(rows), idOf(buffer)));
  }

  start(bucket: number, tensor: Handle, first: number, isTimed = false): Transfer | undefined {
    if (this.#company === undefined) return undefined;
    const marks = this.#attempt(() => this.#addon.allReduceStart(this.#context, bucket, idOf(tensor), first, isTimed));
    const [started, ended] = marks ?? [];
    return started === undefined || ended === undefined ? undefined : { started, ended };
  }

  join(bucket: number): void {
    if (this.#company === undefined) return;
    this.#attempt(() => this.#addon.allReduceJoin(this.#context, bucket));
  }

  waitedSeconds(): number {
    return this.#attempt(() => this.#addon.allReduceWaited(this.#context)) / 1000;
  }

  check(): void {
    if (this.#company === undefined) return;
    this.#attempt(() => this.#addon.allReduceCheck(this.#context));
    if (this.#hasToldOfWindows || !this.hasWindows) return;
    this.#hasToldOfWindows = true;
    console.error("the ranks of this worker add gradients in each other's GPU memory");
  }

  close(): void {
    if (this.#company !== undefined) {
      this.#attempt(() => this.#addon.allReduceClose(this.#context));
      watched.delete(this.#company.watch);
    }
    this.#company = undefined;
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
      throw isAddonError(error) ? explained(error, this.#company) : error;
    }
  }
}

function explained(
  error: Error & { code: string },
  company: { rank: number; watch: AllReduceWatch } | undefined,
): unknown {
  const { message, code } = error;
  const rank = company?.rank ?? 0;
  switch (code) {
    case 'FAILED_PRECONDITION':
      return new EngineError('engineMissing', `${message}; ${ncclAdvice}`, { cause: error });
    case 'CANCELLED':
      return new AllReduceError('peerLost', `rank ${rank} no longer exchanges gradients: ${message}`, { cause: error });
    case 'DEADLINE_EXCEEDED': {
      // Without a rank: the one that gives up first is not to blame.
      const seconds = (company?.watch.timeoutMs ?? 0) / 1000;
      const advice = message.includes('connect')
        ? `${reachAdvice}, or raise communication.timeoutSeconds`
        : 'look at the logs of all ranks, or raise communication.timeoutSeconds if their steps take that long';
      return new AllReduceError('allReduceTimeout', `${message} within ${seconds} s; ${advice}`, { cause: error });
    }
    case 'ABORTED':
      return ncclProblem(message, rank);
    default:
      return engineErrorOf(exchanging, error);
  }
}

function idOf(handle: Handle): number {
  return (handle as Tensor).ref;
}
