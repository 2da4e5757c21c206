import type { Bitmap } from './bitmap.ts';

/**
 * A cache of decoded images, shared by the loader threads of a rank. Nothing is evicted. Each epoch reads every sample
 * once in random order, so eviction could not raise the hit rate (Mohan et al. 2021, "Analyzing and Mitigating Data
 * Stalls in DNN Training").
 */
export interface ImageCache {
  /** The cached images, each stored as a header followed by pixels. Unwritten pages use no physical memory. */
  memory: SharedArrayBuffer;
  /** A single counter of the bytes requested so far. It may exceed the size of `memory`. */
  allocated: BigInt64Array;
  /** For each sample, the offset of its pixels in `memory`, or else `absent` or `claimed`. */
  offsets: BigInt64Array;
}

const absent = 0n;
/** A marker in `offsets` for an image that a thread is still writing, or that did not fit. */
const claimed = -1n;
/** A header holds the height, the width and the number of channels. */
const headerBytes = 12;

export function createCache(samples: number, maxBytes: number): ImageCache {
  const counters = (length: number) => new BigInt64Array(new SharedArrayBuffer(8 * length));
  return { memory: new SharedArrayBuffer(maxBytes), allocated: counters(1), offsets: counters(samples) };
}

export function readCache({ memory, offsets }: ImageCache, index: number): Bitmap | undefined {
  const offset = Number(Atomics.load(offsets, index));
  if (offset <= 0) return undefined;
  const [height = 0, width = 0, channels = 0] = new Int32Array(memory, offset - headerBytes, 3);
  const data = new Uint8Array(memory, offset, height * width * channels);
  return { height, width, channels: channels as Bitmap['channels'], data };
}

/** Stores the image of sample `index`. Does nothing if the cache is full or already has the image. */
export function writeCache({ memory, allocated, offsets }: ImageCache, index: number, image: Bitmap): void {
  if (Atomics.compareExchange(offsets, index, absent, claimed) !== absent) return;
  const bytes = headerBytes + 4 * Math.ceil(image.data.length / 4);
  const start = Number(Atomics.add(allocated, 0, BigInt(bytes)));
  if (start + bytes > memory.byteLength) return;
  new Int32Array(memory, start, 3).set([image.height, image.width, image.channels]);
  new Uint8Array(memory, start + headerBytes, image.data.length).set(image.data);
  Atomics.store(offsets, index, BigInt(start + headerBytes));
}
