import type { StateTensor } from '../graph/saved-model.ts';
import { digestTensors } from './digest.ts';
import { type ReadableFile, readBytes } from './file.ts';
import { type Decoded, decodeLayout, headBytes, type Layout, prefixBytes, type TensorLocation } from './format.ts';
import { byteChunks } from './state-buffer.ts';

/** A tensor in an open checkpoint file. */
export interface StoredTensor extends TensorLocation {
  file: ReadableFile;
}

/** Reads the header of a checkpoint, and checks the length of the file. */
export async function readLayout(file: ReadableFile): Promise<Decoded<Layout>> {
  const prefix = await readBytes(file, 0, prefixBytes);
  const layout = decodeLayout(await readBytes(file, 0, Math.max(headBytes(prefix), prefix.length)));
  if (!layout.ok || file.bytes === layout.value.totalBytes) return layout;
  const cut = layout.value.tensors.find(({ offset, bytes }) => offset + bytes > file.bytes);
  return { ok: false, reason: cut ? `truncated in tensor ${cut.name}` : 'longer than its header says' };
}

/** Hides the latency of an object store. */
const concurrentReads = 4;

/**
 * Reads each tensor into the target with the same index, and verifies its checksum.
 * @returns the reason if a tensor is corrupt; the targets are overwritten even then
 * @throws StorageError
 */
export async function loadTensors(
  stored: readonly StoredTensor[],
  targets: readonly StateTensor[],
): Promise<string | undefined> {
  const reads = stored
    .flatMap(({ file, offset }, index) => {
      const { data } = targets[index] as StateTensor;
      return byteChunks(data).map((chunk) => () => file.read(offset + chunk.byteOffset - data.byteOffset, chunk));
    })
    .values();
  const drain = async () => {
    for (const read of reads) await read();
  };
  // No read may outlive this call, because the caller may load another checkpoint into the same targets.
  for (const result of await Promise.allSettled(Array.from({ length: concurrentReads }, drain)))
    if (result.status === 'rejected') throw result.reason;
  const digests = await digestTensors(targets);
  const corrupt = stored.find(({ sha256 }, index) => sha256 !== digests[index]);
  return corrupt && `checksum mismatch in tensor ${corrupt.name}`;
}
