import { readFileSync } from 'node:fs';
import path from 'node:path';
import { type DevicePlan, planDeviceAllReduce } from '../../../communication/device/plan.ts';
import type { Transfer } from '../../../communication/transfer-times.ts';
import type { AllReducePlan, LinkConstants } from '../../../communication/types.ts';
import { type CommunicationBuffer, elementBytes, tensorBytes } from '../../computation.ts';
import type { AllReduceWatchdog, DeviceAllReduce, DeviceClock, DeviceCollective } from '../../device-all-reduce.ts';
import { EngineError } from '../../engine.ts';
import { versionText } from '../../install/cuda/nccl.ts';
import type { NativeSendReceive } from '../../install/xla/addon-api.ts';
import { xlaSourceDirectory } from '../../install/xla/paths.ts';
import type { Handle } from '../../tensor.ts';
import { layOutBuffers, translateError } from '../nccl/all-reduce.ts';
import type { AddonClient } from '../pjrt/addon-client.ts';
import type { DeviceBuffer } from '../pjrt/client.ts';
import { calibrateLinks } from './calibrate.ts';
import { encodePlan } from './encode-plan.ts';

const emptyPlan: DevicePlan = { receiveElements: { urgent: 0, bulk: 0 }, isOneHost: false, buckets: [] };

/** Keeps the cancellation flags that addon threads poll from being garbage collected. */
const watched = new Set<AllReduceWatchdog>();

/**
 * Runs the algorithms of CPUs with NCCL's send and receive (ADR 13), or with peer access (ADR 17). It is the default
 * until NCCL's collectives have been tested on a GPU (ADR 32). A single rank needs neither NCCL nor {@link connect}.
 */
export class SendReceiveAllReduce implements DeviceAllReduce {
  readonly usesCollectives = false;
  readonly device: string;
  readonly #client: AddonClient;
  readonly #native: NativeSendReceive;
  /** The device address of each gradient buffer. */
  readonly #addresses = new Map<DeviceBuffer, number>();
  readonly #hostBuckets = new Map<number, Float32Array>();
  #plan = emptyPlan;
  #membership: { rank: number; watch: AllReduceWatchdog } | undefined;

  constructor(client: AddonClient) {
    this.device = client.deviceName;
    this.#client = client;
    this.#native = client.native.sendReceive;
  }

  get library(): string {
    const { addon, cuda } = this.#client.plugin;
    return `NCCL ${versionText(this.#attempt(() => addon.ncclVersion(cuda.nccl)))}`;
  }

  /** Whether all ranks have peer-to-peer access to each other's buffers. */
  get hasWindows(): boolean {
    return this.#attempt(() => this.#native.hasWindows());
  }

  getUniqueId(): Uint8Array {
    const { addon, cuda } = this.#client.plugin;
    return new Uint8Array(this.#attempt(() => addon.ncclUniqueIds(cuda.nccl)));
  }

  connect(
    uniqueId: Uint8Array,
    { rank, worldSize }: { rank: number; worldSize: number },
    watch: AllReduceWatchdog,
  ): void {
    this.close();
    this.#membership = { rank, watch };
    watched.add(watch);
    const { addon, cuda } = this.#client.plugin;
    const source = readFileSync(path.join(xlaSourceDirectory, 'send_receive/kernels.cu'), 'utf8');
    this.#attempt(() => {
      const cubin = addon.compileCubin(cuda.nvrtc, source, Math.round(10 * this.#client.computeCapability));
      this.#native.connect(cuda.nccl, cubin, uniqueId, rank, worldSize, watch.cancelled, watch.timeoutMs);
    });
  }

  calibrate(clock: DeviceClock, place: { rank: number; worldSize: number }): LinkConstants {
    return calibrateLinks(clock, this, place);
  }

  prepare(plan: AllReducePlan): void {
    this.prepareSteps(planDeviceAllReduce(plan, this.#membership?.rank ?? 0));
  }

  prepareSteps(plan: DevicePlan): void {
    if (this.#membership === undefined && plan.buckets.some(({ steps }) => steps.length > 0)) {
      throw new EngineError('kernelFailed', 'call connect() before preparing a multi-rank all-reduce');
    }
    this.#destroyBuffers();
    this.#plan = plan;
  }

  allocate(types: readonly CommunicationBuffer[]): Handle[] {
    this.#destroyBuffers();
    const {
      receiveElements: { urgent, bulk },
      isOneHost,
    } = this.#plan;
    const { bytes, offsets } = layOutBuffers(types);
    const arena = this.#attempt(() => this.#native.prepare(encodePlan(this.#plan), bytes, urgent, bulk, isOneHost));
    if (this.hasWindows) console.error('the ranks of this worker all-reduce through peer-to-peer GPU memory');
    return types.map(({ type, shape }, at) => {
      const address = arena + offsets[at]!;
      const buffer = { id: this.#attempt(() => this.#client.native.view(address, type, shape)), type, shape };
      this.#addresses.set(buffer, address);
      return { buffer, shape, dtype: 'float32' };
    });
  }

  start(
    { bucket, first }: Pick<DeviceCollective, 'bucket' | 'first'>,
    tensor: Handle,
    isTimed = false,
  ): Transfer | undefined {
    if (this.#membership === undefined) return undefined;
    const buffer = tensor.buffer as DeviceBuffer;
    const address = this.#addresses.get(buffer);
    // If XLA copied a donated buffer, the ranks would silently reduce stale memory and diverge.
    if (address === undefined || (tensorBytes(buffer) > 0 && this.#client.addressOf(buffer.id) !== address)) {
      throw new EngineError(
        'kernelFailed',
        `bucket ${bucket} is not in its all-reduce buffer; use the XLA plugin that npx hayate install gpu installs`,
      );
    }
    const start = address + first * elementBytes[buffer.type];
    return this.#attempt(() => this.#native.start(bucket, start, buffer.type === 'bf16', isTimed));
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

  waitedSeconds(): number {
    return this.#attempt(() => this.#native.waitedMs()) / 1000;
  }

  check(): void {
    if (this.#membership !== undefined) this.#attempt(() => this.#native.check());
  }

  close(): void {
    this.#native.close();
    if (this.#membership !== undefined) watched.delete(this.#membership.watch);
    this.#membership = undefined;
    this.prepareSteps(emptyPlan);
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
