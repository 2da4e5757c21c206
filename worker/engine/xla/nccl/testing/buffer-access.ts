import { tensorBytes } from '../../../computation.ts';
import type { Handle } from '../../../tensor.ts';
import type { BufferId, DeviceBuffer, Executable, PjrtClient } from '../../pjrt/client.ts';

/** Writes and reads all-reduce buffers in the order of the compute stream. Only `write` does not block. */
export interface BufferAccess {
  write(handle: Handle, bytes: Uint8Array): void;
  read(handle: Handle): Uint8Array;
  /** Like the first execution of an executable. */
  loadKernel(): void;
}

/** Writes by donation, like a backward segment. */
export function accessThroughXla(client: PjrtClient): BufferAccess {
  const executables = new Map<string, Executable>();
  const copy = ({ shape, type }: DeviceBuffer, source: BufferId, ...donated: BufferId[]): BufferId => {
    const tensor = `tensor<${[...shape, type].join('x')}>`;
    const target = donated.length > 0 ? `, %target: ${tensor} {tf.aliasing_output = 0 : i32}` : '';
    const text = `func.func @main(%source: ${tensor}${target}) -> ${tensor} { return %source : ${tensor} }`;
    const executable = executables.get(text) ?? client.compileSync(text, {});
    executables.set(text, executable);
    return client.execute(executable, [source, ...donated])[0] as BufferId;
  };
  return {
    write(handle, bytes) {
      const buffer = handle.buffer as DeviceBuffer;
      const [source, donated] = [client.upload(bytes, buffer), buffer.id];
      buffer.id = copy(buffer, source, donated);
      for (const id of [source, donated]) client.destroy(id);
    },
    read(handle) {
      const buffer = handle.buffer as DeviceBuffer;
      const [snapshot, bytes] = [copy(buffer, buffer.id), new Uint8Array(tensorBytes(buffer))];
      client.wait(client.download(snapshot, bytes));
      client.destroy(snapshot);
      return bytes;
    },
    loadKernel() {
      const text = `func.func @main() -> tensor<999xi32> { %0 = stablehlo.iota dim = 0 : tensor<999xi32> return %0 : tensor<999xi32> }`;
      for (const id of client.execute(client.compileSync(text, {}), [])) client.destroy(id);
    },
  };
}
