import { setTimeout as delay } from 'node:timers/promises';
import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import { EngineError } from '../../../errors/engine-error.ts';
import type { NativeClient } from '../../../install/xla/addon-api.ts';
import type { LoadedPlugin } from '../../../install/xla/load.ts';
import { elementBytes, type TensorType } from '../../computation.ts';
import { type DeviceMemory, type MemoryPool, type Transfer } from '../../engine.ts';
import { HostStallTimer, type StallTimer, stallCauses } from '../../stall-timer.ts';
import type { BufferId, Executable, PjrtClient, XlaOptions } from './client.ts';
import { attempt } from './errors.ts';

export interface Device extends Pick<PjrtClient, 'platform' | 'deviceName' | 'computeCapability' | 'fingerprint'> {
  /** Undefined for the CPU. */
  memory?: Omit<MemoryPool, 'reserve'>;
  /** @param poolBytes a fixed size for the GPU's memory pool */
  open: (poolBytes?: number) => NativeClient;
}

/** The minimum interval between queries of free GPU memory. A query can take as long as a small training step. */
const freeMemoryIntervalMs = 1000;

/** How often to check whether a compilation has finished. A blocking wait would delay the thread's termination. */
const compilePollMs = 4;

/** Keeps open clients from being garbage collected, because pending GPU copies may still write to their arrays. */
const openClients = new Set<AddonClient>();

export class AddonClient implements PjrtClient {
  readonly platform: PjrtClient['platform'];
  readonly deviceName: string;
  readonly computeCapability: number;
  readonly fingerprint: string;
  readonly plugin: LoadedPlugin;
  readonly pool: MemoryPool | undefined;
  readonly stalls: StallTimer;
  readonly #open: Device['open'];
  #native: NativeClient | undefined;
  #free = { bytes: 0, readMs: -Infinity };
  readonly #targets = new Map<Transfer, ArrayBufferView | undefined>();
  /** The last result of the latest execution, until it is destroyed. A segment's updated weights come last. */
  #latestResult: BufferId | undefined;
  /** Keeps page-locked host arrays from being garbage collected while they are registered with the CUDA driver. */
  readonly #pinned: Uint8Array[] = [];
  readonly #hostMarksMs: number[] = [];

  constructor(plugin: LoadedPlugin, device: Device) {
    this.plugin = plugin;
    this.platform = device.platform;
    this.deviceName = device.deviceName;
    this.computeCapability = device.computeCapability;
    this.fingerprint = device.fingerprint;
    this.#open = device.open;
    let reservedBytes: number | undefined;
    this.pool = device.memory && {
      ...device.memory,
      reserve: (bytes) => {
        this.#native ??= device.open(bytes);
        reservedBytes = this.memory()!.reserved;
        return reservedBytes;
      },
      get reservedBytes() {
        return reservedBytes;
      },
    };
    this.stalls = this.platform === 'cuda' ? this.#gpuStallTimer() : new HostStallTimer(() => this.synchronize());
    if (this.pool === undefined) this.#native = device.open();
    openClients.add(this);
  }

  /** Opens the GPU lazily, because opening fixes the memory pool's size, and that size is known only after planning. */
  get native(): NativeClient {
    return (this.#native ??= this.#open());
  }

  get isOpen(): boolean {
    return this.#native !== undefined;
  }

  async compile(text: string, options: XlaOptions): Promise<Executable> {
    const id = this.#startCompile(text, options);
    while (!attempt('XLA compilation', () => this.native.isCompiled(id))) await delay(compilePollMs);
    return this.#finishCompile(id);
  }

  compileSync(text: string, options: XlaOptions): Executable {
    return this.#finishCompile(this.#startCompile(text, options));
  }

  #startCompile(text: string, options: XlaOptions): number {
    return attempt('XLA compilation', () => this.native.startCompile(text, encodeCompileOptions(options)));
  }

  #finishCompile(id: number): Executable {
    return attempt('XLA compilation', () => {
      this.native.finishCompile(id);
      return { id, tempBytes: this.native.tempBytes(id) };
    });
  }

  serialize({ id }: Executable): Uint8Array {
    return attempt('serializing an executable', () => this.native.serialize(id));
  }

  deserialize(bytes: Uint8Array): Executable {
    return attempt('loading an executable', () => {
      const id = this.native.deserialize(bytes);
      return { id, tempBytes: this.native.tempBytes(id) };
    });
  }

  unload({ id }: Executable): void {
    attempt('unloading an executable', () => this.native.unload(id));
  }

  execute({ id }: Executable, parameters: readonly BufferId[]): BufferId[] {
    return attempt('XLA execution', () => {
      const first = this.native.execute(id, new Float64Array(parameters));
      const end = first + this.native.outputCount(id);
      const outputs: BufferId[] = [];
      for (let output = first; output < end; output++) outputs.push(output);
      this.#latestResult = outputs.at(-1);
      return outputs;
    });
  }

  synchronize(): void {
    attempt('XLA execution', () => this.native.synchronize());
  }

  upload(data: ArrayBufferView, { type, shape }: TensorType): BufferId {
    const bytes = shape.reduce((product, size) => product * size, elementBytes[type]);
    if (data.byteLength !== bytes) {
      throw new EngineError(
        'kernelFailed',
        `upload failed: ${type}[${shape.join(',')}] has ${bytes} bytes, but got ${data.byteLength}`,
      );
    }
    return attempt('upload', () => this.native.upload(bytesOf(data), type, shape));
  }

  download(buffer: BufferId, target: ArrayBufferView): Transfer {
    const transfer = attempt('download', () => this.native.download(buffer, bytesOf(target)));
    this.#targets.set(transfer, target);
    return transfer;
  }

  readRange(buffer: BufferId, offsetBytes: number, target: ArrayBufferView): void {
    attempt('XLA execution', () => this.native.readRange(buffer, offsetBytes, bytesOf(target)));
  }

  writeRange(buffer: BufferId, offsetBytes: number, data: ArrayBufferView): void {
    attempt('XLA execution', () => this.native.writeRange(buffer, offsetBytes, bytesOf(data)));
  }

  endOfExecutions(): Transfer {
    const buffer = this.#latestResult;
    if (this.platform === 'cpu' || buffer === undefined) return 0;
    const transfer = attempt('XLA execution', () => this.native.readiness(buffer));
    this.#targets.set(transfer, undefined);
    return transfer;
  }

  arrived(transfer: Transfer): boolean {
    if (this.#targets.has(transfer) && !attempt('download', () => this.native.arrived(transfer))) return false;
    this.wait(transfer);
    return true;
  }

  wait(transfer: Transfer): void {
    if (!this.#targets.has(transfer)) return;
    attempt('XLA execution', () => this.native.wait(transfer));
    this.#targets.delete(transfer);
  }

  destroy(buffer: BufferId): void {
    if (buffer === this.#latestResult) this.#latestResult = undefined;
    attempt('freeing a buffer', () => this.native.destroy(buffer));
  }

  addressOf(buffer: BufferId): number {
    return attempt('XLA execution', () => this.native.address(buffer));
  }

  /** Records a timestamp and returns its id. On the CPU, first waits for all running executables. */
  mark(): number {
    return attempt('timing', () => {
      if (this.platform === 'cuda') return this.native.mark();
      this.native.synchronize();
      return this.#hostMarksMs.push(performance.now()) - 1;
    });
  }

  between(from: number, to: number): number {
    if (this.platform === 'cuda') return attempt('timing', () => this.native.between(from, to));
    const startMs = this.#hostMarksMs[from];
    const endMs = this.#hostMarksMs[to];
    if (startMs === undefined || endMs === undefined) throw new EngineError('kernelFailed', 'unknown timing mark');
    return endMs - startMs;
  }

  clearMarks(): void {
    if (this.platform === 'cuda') attempt('timing', () => this.native.clearMarks());
    this.#hostMarksMs.length = 0;
  }

  #gpuStallTimer(): StallTimer {
    return {
      begin: () => attempt('timing', () => this.native.beginStall()),
      end: (cause) => attempt('timing', () => this.native.endStall(stallCauses.indexOf(cause))),
      totalSeconds: (cause) => attempt('timing', () => this.native.stalledMs(stallCauses.indexOf(cause))) / 1000,
    };
  }

  memory(): DeviceMemory | undefined {
    if (this.pool === undefined) return undefined;
    const statistics = attempt('reading memory statistics', () => this.native.memory());
    const nowMs = performance.now();
    if (nowMs - this.#free.readMs > freeMemoryIntervalMs) this.#free = { bytes: this.pool.freeBytes(), readMs: nowMs };
    return { ...statistics, free: this.#free.bytes };
  }

  resetPeak(): void {
    attempt('resetting memory statistics', () => this.native.resetPeak());
  }

  pin(memory: Uint8Array): void {
    if (this.platform !== 'cuda') return;
    attempt('page-locking host memory', () => this.native.pin(memory));
    this.#pinned.push(memory);
  }

  dispose(): void {
    this.#native?.dispose();
    this.#targets.clear();
    openClients.delete(this);
  }
}

function bytesOf(view: ArrayBufferView): Uint8Array {
  return new Uint8Array(view.buffer, view.byteOffset, view.byteLength);
}

/** Field numbers of xla/pjrt/proto/compile_options.proto. */
const compileOptions = { executableBuildOptions: 3, envOptionOverrides: 7 };
const buildOptions = { numReplicas: 4, numPartitions: 5 };
const mapEntry = { key: 1, value: 2 };
const override = { string: 1, bool: 2, int: 3, double: 4 };

export function encodeCompileOptions(options: XlaOptions): Uint8Array {
  const writer = new BinaryWriter();
  writer.tag(compileOptions.executableBuildOptions, WireType.LengthDelimited).fork();
  writer.tag(buildOptions.numReplicas, WireType.Varint).int64(1);
  writer.tag(buildOptions.numPartitions, WireType.Varint).int64(1).join();
  for (const [name, value] of Object.entries(options)) {
    writer.tag(compileOptions.envOptionOverrides, WireType.LengthDelimited).fork();
    writer.tag(mapEntry.key, WireType.LengthDelimited).string(name);
    writer.tag(mapEntry.value, WireType.LengthDelimited).fork();
    if (typeof value === 'string') writer.tag(override.string, WireType.LengthDelimited).string(value);
    else if (typeof value === 'boolean') writer.tag(override.bool, WireType.Varint).bool(value);
    else if (Number.isInteger(value)) writer.tag(override.int, WireType.Varint).int64(value);
    else writer.tag(override.double, WireType.Bit64).double(value);
    writer.join().join();
  }
  return writer.finish();
}
