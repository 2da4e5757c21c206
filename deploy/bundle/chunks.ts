import { createHash, type Hash } from 'node:crypto';
import { type FileHandle, open } from 'node:fs/promises';
import path from 'node:path';

/** One file of a split archive. */
export interface Chunk {
  name: string;
  bytes: number;
  sha256: string;
}

/**
 * Splits `source` into NAME.00, NAME.01, … of at most `maxBytes` each. Without a limit, writes the single file NAME.
 */
export async function writeChunks(
  source: AsyncIterable<Buffer>,
  folder: string,
  name: string,
  maxBytes: number | undefined,
): Promise<Chunk[]> {
  const chunks: Chunk[] = [];
  const most = maxBytes ?? Infinity;
  let current: { file: FileHandle; hash: Hash; name: string; bytes: number } | undefined;
  const finish = async () => {
    if (current === undefined) return;
    await current.file.close();
    chunks.push({ name: current.name, bytes: current.bytes, sha256: current.hash.digest('hex') });
    current = undefined;
  };
  for await (const chunk of source) {
    for (let at = 0; at < chunk.length; ) {
      if (current === undefined) {
        const own = maxBytes === undefined ? name : `${name}.${String(chunks.length).padStart(2, '0')}`;
        current = { file: await open(path.join(folder, own), 'w'), hash: createHash('sha256'), name: own, bytes: 0 };
      }
      const part = chunk.subarray(at, at + Math.min(chunk.length, most - current.bytes));
      await current.file.writeFile(part);
      current.hash.update(part);
      current.bytes += part.length;
      at += part.length;
      if (current.bytes >= most) await finish();
    }
  }
  await finish();
  return chunks;
}
