import { buffer } from 'node:stream/consumers';
import { pack } from 'tar-stream';
import type { FeedSpec } from '../batch.ts';

export const fixture = (name: string): URL => new URL(`fixtures/${name}`, import.meta.url);

export function tarOf(files: Record<string, string | Uint8Array>): Promise<Buffer> {
  const archive = pack();
  for (const [name, contents] of Object.entries(files)) archive.entry({ name }, contents);
  archive.finalize();
  return buffer(archive as AsyncIterable<Uint8Array>);
}

/** The feeds of a model with two inputs per sample and no targets. */
export function pairSpecs(batchSize: number): FeedSpec[] {
  return [{ part: 'x', name: 'x', shape: [batchSize, 2], dtype: 'float32', classes: undefined }];
}
