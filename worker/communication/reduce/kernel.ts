import { treeSumWasm } from './generated/tree-sum.ts';

/**
 * Adds the `sources` arrays elementwise, in the binary tree order that testing/tree.ts defines. Addresses are in bytes,
 * and `bytes` is a multiple of 4. The destination may alias a source. If a sum is NaN or infinite, returns false
 * without writing that sum's 8 KiB block or any later block. With `isBfloat16`, each partial sum is rounded to
 * bfloat16. The result is then the same whichever rank computes a partial sum.
 */
export type TreeSum = (destination: number, sources: readonly number[], bytes: number, isBfloat16?: boolean) => boolean;

export interface KernelMemory {
  readonly buffer: SharedArrayBuffer;
}

/** The WebAssembly functions of one thread. All addresses are byte offsets into a {@link KernelMemory}. */
export interface Kernel {
  sum: TreeSum;
  /** Writes a checksum of `bytes` (a multiple of 4) at `from` to the 8 bytes at `into`. */
  checksum(from: number, bytes: number, into: number): void;
}

interface Exports extends Pick<Kernel, 'checksum'> {
  treeSum(
    destination: number,
    sources: number,
    count: number,
    bytes: number,
    scratch: number,
    isBfloat16: boolean,
  ): number;
}

/** Types for the parts of the `WebAssembly` global that this file uses. Node's type declarations do not have them. */
interface WebAssemblyGlobal {
  Memory: new (limits: { initial: number; maximum: number; shared: true }) => KernelMemory;
  Module: new (bytes: Uint8Array) => object;
  Instance: new (module: object, imports: { env: { memory: KernelMemory } }) => { exports: unknown };
}
const { WebAssembly: wasm } = globalThis as unknown as { WebAssembly: WebAssemblyGlobal };

const pageBytes = 65_536;
/** Scratch memory for partial sums: one 8 KiB block for each level of the summation tree. */
const blocksBytes = 16 * 8192;

export function scratchBytes(worldSize: number): number {
  return blocksBytes + 4 * worldSize;
}

/** A new shared memory of at least `bytes`, filled with zeros. */
export function sharedMemory(bytes: number): KernelMemory {
  const pages = Math.max(1, Math.ceil(bytes / pageBytes));
  return new wasm.Memory({ initial: pages, maximum: pages, shared: true });
}

/** Instantiates the SIMD kernels for one thread. `scratch` is the address of the thread's own scratch memory. */
export function createKernel(memory: KernelMemory, scratch: number): Kernel {
  const module = new wasm.Module(Buffer.from(treeSumWasm, 'base64'));
  const wasmKernel = new wasm.Instance(module, { env: { memory } }).exports as Exports;
  const sources = scratch + blocksBytes;
  const sum: TreeSum = (destination, from, bytes, isBfloat16 = false) => {
    new Uint32Array(memory.buffer, sources, from.length).set(from);
    return wasmKernel.treeSum(destination, sources, from.length, bytes, scratch, isBfloat16) !== 0;
  };
  return { sum, checksum: (from, bytes, into) => wasmKernel.checksum(from, bytes, into) };
}
