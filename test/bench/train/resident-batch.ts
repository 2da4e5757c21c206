import { openBatches } from '../../../worker/data/program-data.ts';
import type { Engine } from '../../../worker/engine/engine.ts';
import type { Handle, HostData } from '../../../worker/engine/tensor.ts';
import type { Batch, TrainingProgram } from '../../../worker/program/define.ts';

/** A program and an engine that train on the same batch in every step. */
export interface Resident {
  program: TrainingProgram;
  engine: Engine;
}

/**
 * Uploads the program's first batch once and reuses it in every step, as other frameworks' benchmarks do. The engine's
 * byte counters still see the batch allocated and freed each step, while the device allocator holds it throughout.
 */
export function withResidentBatch({ program, engine }: Resident): Resident {
  let batch: Batch | undefined;
  const data: TrainingProgram['data'] = async function* (context) {
    for await (const first of openBatches(program, context)) {
      batch = first;
      while (true) yield first;
    }
  };
  // Object.values on a typed array would copy all its elements.
  const tensorsOf = (part: Batch['x']): readonly HostData[] =>
    ArrayBuffer.isView(part) ? [part] : Object.values(part);
  const isOfBatch = (numbers: HostData) =>
    batch !== undefined && (numbers === batch.y || tensorsOf(batch.x).includes(numbers));
  return { program: { ...program, data }, engine: withResidentBuffers(engine, isOfBatch) };
}

interface ResidentBuffer {
  handle: Handle;
  bytes: number;
  /** Number of handles that the caller has not freed. At 0 the buffer is parked: allocated, but not counted. */
  refCount: number;
}

/** Wraps an engine so that matching data is uploaded once, counted only while referenced, and freed on dispose. */
function withResidentBuffers(engine: Engine, isKept: (data: HostData) => boolean): Engine {
  const byData = new Map<HostData, ResidentBuffer>();
  const byBuffer = new Map<object, ResidentBuffer>();
  let parkedBytes = 0;
  /** The peak up to the last time a buffer was parked or unparked. */
  let peakBytes = 0;
  let devicePeak = 0;
  const peakNow = () => Math.max(peakBytes, engine.peakBytes() - parkedBytes);
  const devicePeakNow = () => Math.max(devicePeak, engine.deviceMemory()?.peak ?? 0);
  const park = (bytes: number) => {
    [peakBytes, devicePeak] = [peakNow(), devicePeakNow()];
    parkedBytes += bytes;
    engine.resetPeak();
  };
  const retain = (handle: Handle) => {
    const kept = byBuffer.get(handle.buffer);
    if (kept === undefined) return;
    if (kept.refCount === 0) park(0 - kept.bytes);
    kept.refCount += 1;
  };
  const overrides: Partial<Engine> = {
    upload: (data, shape, dtype) => {
      const kept = byData.get(data);
      if (kept !== undefined) {
        retain(kept.handle);
        return kept.handle;
      }
      const before = engine.liveBytes();
      const handle = engine.upload(data, shape, dtype);
      if (isKept(data)) {
        const fresh: ResidentBuffer = { handle, bytes: engine.liveBytes() - before, refCount: 1 };
        byData.set(data, fresh);
        byBuffer.set(handle.buffer, fresh);
      }
      return handle;
    },
    run: (node, inputs) => {
      const outputs = engine.run(node, inputs);
      outputs.forEach(retain);
      return outputs;
    },
    free: (handle) => {
      const kept = byBuffer.get(handle.buffer);
      if (kept?.handle !== handle) engine.free(handle);
      if (kept === undefined) return;
      kept.refCount -= 1;
      if (kept.refCount === 0) park(kept.bytes);
    },
    liveBytes: () => engine.liveBytes() - parkedBytes,
    peakBytes: peakNow,
    deviceMemory: () => {
      const memory = engine.deviceMemory();
      return memory && { ...memory, peak: devicePeakNow() };
    },
    resetPeak: () => {
      engine.resetPeak();
      [peakBytes, devicePeak] = [engine.liveBytes() - parkedBytes, 0];
    },
    dispose: () => {
      for (const { handle } of byBuffer.values()) engine.free(handle);
      engine.dispose();
    },
  };
  return new Proxy(engine, {
    get: (target, name) => {
      if (name in overrides) return Reflect.get(overrides, name);
      const value: unknown = Reflect.get(target, name);
      return typeof value === 'function' ? value.bind(target) : value;
    },
  });
}
