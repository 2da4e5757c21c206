import { shardElements } from '../communication/schedule/sharding.ts';
import type { Engine, Transfer } from '../engine/engine.ts';
import { elementsOf, floatsLike, type Handle } from '../engine/tensor.ts';
import type { HostTensor, StateTensor } from '../graph/saved-model.ts';

/**
 * Returns the shape and data that the engine uses for a tensor. A whole tensor is returned unchanged. A shard of a
 * tensor is flattened and padded with zeros, so that all shards have the same length.
 */
export function padded<T extends HostTensor>({ shape, shard, data }: T): { shape: readonly number[]; data: T['data'] } {
  if (shard === undefined) return { shape, data };
  const length = shardElements(elementsOf(shape), shard.count);
  if (length === data.length) return { shape: [length], data };
  const copy = floatsLike(data, length);
  copy.set(data);
  return { shape: [length], data: copy };
}

/**
 * The limit on the total size of concurrent transfers. It bounds the memory that XLA allocates for staging buffers, but
 * is still large enough to keep the GPU's copy engine busy.
 */
const maxInFlightBytes = 256 << 20;

/** Copies tensors to the host with overlapping transfers, and waits for all of them. Drops the padding of shards. */
export function download(engine: Engine, tensors: readonly (StateTensor & { handle: Handle })[]): void {
  const inFlight: { transfer: Transfer; staged: Float32Array; data: Float32Array }[] = [];
  let inFlightBytes = 0;
  const awaitOldest = () => {
    const { transfer, staged, data } = inFlight.shift()!;
    engine.transfers?.wait(transfer);
    if (staged !== data) data.set(staged.subarray(0, data.length));
    return staged.byteLength;
  };
  for (const tensor of tensors) {
    const staged = padded(tensor).data;
    inFlight.push({ transfer: engine.send(tensor.handle, staged), staged, data: tensor.data });
    inFlightBytes += staged.byteLength;
    while (inFlightBytes > maxInFlightBytes) inFlightBytes -= awaitOldest();
  }
  while (inFlight.length > 0) awaitOldest();
}
