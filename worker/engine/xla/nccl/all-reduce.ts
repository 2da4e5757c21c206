import { currentTimeoutMs } from '../../../communication/timeout.ts';
import type { Transfer } from '../../../communication/transfer-times.ts';
import { AllReduceError } from '../../../errors/all-reduce-error.ts';
import { EngineError } from '../../../errors/engine-error.ts';
import { ncclAdvice, versionText } from '../../../install/cuda/nccl.ts';
import type { NativeAllReduce } from '../../../install/xla/addon-api.ts';
import { type CommunicationBuffer, elementBytes, regionsOf, type TensorType, tensorBytes } from '../../computation.ts';
import {
  type AllReduceWatchdog,
  type DeviceAllReduce,
  type DeviceCollective,
  type DevicePlace,
  type EngineSettings,
} from '../../engine.ts';
import type { Handle } from '../../tensor.ts';
import type { AddonClient } from '../pjrt/addon-client.ts';
import type { DeviceBuffer } from '../pjrt/client.ts';
import { engineErrorOf } from '../pjrt/errors.ts';
import { ncclProblem, reachAdvice } from './nccl-problems.ts';

const bufferAlignmentBytes = 4096;

/** A broadcast is sent in pieces of this size, which is large enough to make the latency of a piece negligible. */
const broadcastBufferBytes = 64 << 20;

/** Holds the watchdogs in use. Native threads poll their cancellation flags, so they must not be garbage collected. */
const watched = new Set<AllReduceWatchdog>();

/** A {@link DeviceAllReduce} with NCCL's collectives. A single rank needs neither NCCL nor {@link connect}. */
export class NcclAllReduce implements DeviceAllReduce {
  readonly device: string;
  readonly #client: AddonClient;
  readonly #isDeterministic: boolean;
  readonly #addresses = new Map<DeviceBuffer, number>();
  readonly #hostBuckets = new Map<number, Float32Array>();
  #membership: { rank: number; watch: AllReduceWatchdog } | undefined;

  constructor(client: AddonClient, { deterministic = false }: Pick<EngineSettings, 'deterministic'> = {}) {
    this.#isDeterministic = deterministic;
    this.device = client.deviceName;
    this.#client = client;
  }

  get #native(): NativeAllReduce {
    return this.#client.native.allReduce;
  }

  get library(): string {
    const { addon, cuda } = this.#client.plugin;
    return `NCCL ${versionText(this.#attempt(() => addon.ncclVersion(cuda.nccl)))}`;
  }

  getUniqueId(): Uint8Array {
    const { addon, cuda } = this.#client.plugin;
    return new Uint8Array(this.#attempt(() => addon.ncclUniqueId(cuda.nccl)));
  }

  connect(uniqueId: Uint8Array, { rank, worldSize, ranksPerPod = 0 }: DevicePlace, watch: AllReduceWatchdog): void {
    this.close();
    this.#membership = { rank, watch };
    watched.add(watch);
    const { addon, cuda } = this.#client.plugin;
    // Disable NVLink SHARP, because it does not reduce in a fixed order (NVIDIA/nccl#1497).
    if (this.#isDeterministic) addon.setEnvironment('NCCL_NVLS_ENABLE', '0');
    // Make the kernels of all communicators start in launch order, so that concurrent communicators cannot deadlock.
    if (ranksPerPod > 0) addon.setEnvironment('NCCL_LAUNCH_ORDER_IMPLICIT', '1');
    const { cancelled, timeoutMs, minTimeoutMs, collectiveState } = watch;
    this.#attempt(() =>
      this.#native.connect(
        cuda.nccl,
        uniqueId,
        rank,
        worldSize,
        cancelled,
        timeoutMs,
        ranksPerPod,
        minTimeoutMs,
        collectiveState,
      ),
    );
  }

  allocate(types: readonly CommunicationBuffer[]): Handle[] {
    this.#destroyBuffers();
    const { bytes, offsets } = layOutBuffers(types);
    const arena = this.#attempt(() => this.#native.allocate(bytes));
    return types.map(({ type, shape }, at) => {
      const address = arena + offsets[at]!;
      const buffer = { id: this.#attempt(() => this.#client.native.view(address, type, shape)), type, shape };
      this.#addresses.set(buffer, address);
      return { buffer, shape, dtype: 'float32' };
    });
  }

  start(
    { bucket, phase, level, first, elements }: DeviceCollective,
    tensor: Handle,
    isTimed = false,
  ): Transfer | undefined {
    if (this.#membership === undefined) return undefined;
    const buffer = tensor.buffer as DeviceBuffer;
    const address = this.#addresses.get(buffer);
    // NCCL reduces the memory at `address`, so XLA must have written the bucket in place. If XLA has moved the buffer,
    // the ranks would reduce stale memory and diverge.
    if (address === undefined || (tensorBytes(buffer) > 0 && this.#client.addressOf(buffer.id) !== address)) {
      throw new EngineError(
        'kernelFailed',
        `bucket ${bucket} is not in its all-reduce buffer; use the XLA plugin that npx hayate install gpu installs`,
      );
    }
    const start = address + first * elementBytes[buffer.type];
    return this.#attempt(() =>
      this.#native.start(
        bucket,
        phase ?? 'all-reduce',
        start,
        elements,
        buffer.type === 'bf16',
        isTimed,
        level === 'withinPod',
      ),
    );
  }

  join(bucket: number): void {
    if (this.#membership !== undefined) this.#attempt(() => this.#native.join(bucket));
  }

  startFromHost(bucket: number, values: Float32Array): void {
    if (this.#membership !== undefined) this.#attempt(() => this.#native.startFromHost(bucket, values));
    this.#hostBuckets.set(bucket, values.slice());
  }

  awaitOnHost(bucket: number): Float32Array {
    const sums = this.#hostBuckets.get(bucket);
    if (sums === undefined) throw new EngineError('kernelFailed', `bucket ${bucket} was not started from the host`);
    this.#hostBuckets.delete(bucket);
    if (this.#membership !== undefined) this.#attempt(() => this.#native.awaitOnHost(bucket, sums));
    return sums;
  }

  broadcast(arrays: readonly Uint8Array[]): void {
    if (this.#membership === undefined) return;
    this.#destroyBuffers();
    this.#attempt(() => {
      this.#native.allocate(broadcastBufferBytes);
      for (const array of arrays) this.#native.broadcast(array);
      // Free the broadcast buffer now. The memory plan leaves no room for it once the weights are on the GPU.
      this.#native.allocate(0);
    });
  }

  check(): void {
    if (this.#membership !== undefined) this.#attempt(() => this.#native.check());
  }

  close(): void {
    if (this.#client.isOpen) this.#native.close();
    if (this.#membership !== undefined) watched.delete(this.#membership.watch);
    this.#membership = undefined;
    this.#destroyBuffers();
  }

  #destroyBuffers(): void {
    for (const { id } of this.#addresses.keys()) this.#client.destroy(id);
    this.#addresses.clear();
    this.#hostBuckets.clear();
  }

  #attempt<T>(body: () => T): T {
    try {
      return body();
    } catch (error) {
      throw translateError(error as Error & { code: string }, this.#membership);
    }
  }
}

/** Lays out `buffers` in one allocation. Returns the allocation's size and each buffer's offset. */
export function layOutBuffers(buffers: readonly CommunicationBuffer[]): { bytes: number; offsets: number[] } {
  const offsets: number[] = [];
  let bytes = 0;
  for (const region of regionsOf(buffers.map((buffer, at) => ({ ...buffer, at })))) {
    for (const { at } of region) offsets[at] = bytes;
    bytes += alignedBytes(region[0]!);
  }
  return { bytes, offsets };
}

function alignedBytes(type: TensorType): number {
  return Math.ceil(tensorBytes(type) / bufferAlignmentBytes) * bufferAlignmentBytes;
}

export function translateError(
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
      // Blame no rank. This rank timed out while waiting for another rank, and it cannot tell which rank is late.
      const seconds = membership === undefined ? 0 : currentTimeoutMs(membership.watch) / 1000;
      const advice = message.includes('connect')
        ? `${reachAdvice}, or raise communication.timeoutSeconds`
        : `rank ${rank} waited for the others, so look at their logs and at the network between their nodes, or raise communication.timeoutSeconds if their steps take that long`;
      return new AllReduceError('allReduceTimeout', `${message} within ${seconds} s; ${advice}`, {
        cause: error,
      });
    }
    case 'ABORTED':
      return ncclProblem(message, rank);
    default:
      return engineErrorOf('the gradient all-reduce', error);
  }
}
