import { openBatches } from '../../../worker/data/testing/open-batches.ts';
import type { Engine } from '../../../worker/engine/engine.ts';
import type { Handle, HostData } from '../../../worker/engine/tensor.ts';
import type { Batch, TrainingProgram } from '../../../worker/program/define.ts';
import type { ProgramAndEngine } from '../../../worker/rank/compute/serve.ts';

/**
 * Uploads the program's first batch once and reuses it in every step, as other frameworks' benchmarks do. Modifies
 * `engine`. Its byte counters still see the batch allocated and freed in each step, as the memory plan expects, while
 * the device allocator holds it throughout.
 */
export function withResidentBatch({ program, engine }: ProgramAndEngine): ProgramAndEngine {
  const arrays = new Set<HostData>();
  const data: TrainingProgram['data'] = async function* (context) {
    for await (const first of openBatches(program, context)) {
      for (const array of arraysOf(first)) register(array, arrays);
      while (true) yield first;
    }
  };
  keepResident(engine, arrays);
  return { program: { ...program, data }, engine };
}

function arraysOf({ x, y = {}, sampleWeight }: Batch): HostData[] {
  return [x, y, sampleWeight ?? {}].flatMap((part) =>
    ArrayBuffer.isView(part) ? [part as HostData] : Object.values(part),
  );
}

/**
 * Adds `array` to `arrays`. Training copies each batch and cuts it into micro-batches, which would hide its identity.
 * This batch never changes, so it is its own copy, and each of its parts is cut only once.
 */
function register(array: HostData, arrays: Set<HostData>): HostData {
  const slice = array.slice.bind(array);
  const subarray = array.subarray.bind(array);
  const parts = new Map<string, HostData>();
  arrays.add(array);
  return Object.assign(array, {
    slice: (...range: number[]) => (range.length === 0 ? array : slice(...range)),
    subarray(...range: number[]) {
      if (!parts.has(range.join())) parts.set(range.join(), register(subarray(...range), arrays));
      return parts.get(range.join());
    },
  });
}

function keepResident(engine: Engine, arrays: ReadonlySet<HostData>): void {
  const [upload, free] = [engine.upload.bind(engine), engine.free.bind(engine)];
  const [liveBytes, peakBytes] = [engine.liveBytes.bind(engine), engine.peakBytes.bind(engine)];
  /** An array has several buffers if it is fed twice, as in an autoencoder. */
  const buffers: { data: HostData; handle: Handle; bytes: number; users: number }[] = [];
  const bufferOf = (handle: Handle) => buffers.find((each) => each.handle.buffer === handle.buffer);
  const idleBytes = () => buffers.reduce((sum, { bytes, users }) => sum + (users === 0 ? bytes : 0), 0);
  let peak = { bytes: 0, idleBytes: 0 };
  const updatePeak = () => {
    if (peakBytes() !== peak.bytes) peak = { bytes: peakBytes(), idleBytes: idleBytes() };
    return peak.bytes - peak.idleBytes;
  };

  engine.upload = (data, shape, dtype, storage) => {
    if (data instanceof Uint16Array || !arrays.has(data)) return upload(data, shape, dtype, storage);
    updatePeak();
    const fits = (handle: Handle) => handle.dtype === dtype && handle.shape.join() === shape.join();
    const buffer = buffers.find((each) => each.users === 0 && each.data === data && fits(each.handle));
    if (buffer !== undefined) {
      buffer.users = 1;
      return buffer.handle;
    }
    const before = liveBytes();
    const handle = upload(data, shape, dtype, storage);
    buffers.push({ data, handle, bytes: liveBytes() - before, users: 1 });
    return handle;
  };
  engine.free = (handle) => {
    const buffer = bufferOf(handle);
    if (buffer?.handle !== handle) free(handle);
    if (buffer === undefined) return;
    updatePeak();
    buffer.users -= 1;
  };
  // Without a compiler, a reshape returns a view that may outlive the feed.
  if (engine.compiler === undefined) {
    const run = engine.run.bind(engine);
    engine.run = (call, inputs) => {
      const outputs = run(call, inputs);
      for (const buffer of outputs.map(bufferOf)) if (buffer) buffer.users += 1;
      return outputs;
    };
  }
  engine.liveBytes = () => liveBytes() - idleBytes();
  engine.peakBytes = updatePeak;
}
