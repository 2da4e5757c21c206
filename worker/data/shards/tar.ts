import { pipeline } from 'node:stream/promises';
import type { DataFile } from '../files/files.ts';

/** A WebDataset sample: consecutive tar entries with the same base name, such as `a/001.jpg` and `a/001.cls`. */
export interface TarSample {
  key: string;
  /** Offsets in the tar file, including headers and padding. */
  start: number;
  end: number;
  /** Offsets of each entry's contents, by extension. */
  fields: Map<string, readonly [start: number, end: number]>;
}

export const recordBytes = 512;
/** Entries with names longer than this (Linux's PATH_MAX) are ignored. Tar itself would allow names of 4 MiB. */
const maxNameLength = 4096;

/**
 * Locates the samples in `bytes`, without keeping their contents. If the archive is corrupt, the sample in progress may
 * be incomplete and is not yielded.
 */
export async function* tarSamples(
  bytes: ReturnType<DataFile['stream']> | Iterable<Uint8Array>,
  ignore: (name: string) => void = () => {},
): AsyncGenerator<TarSample> {
  const { extract } = await import('tar-stream');
  const entries = extract();
  const feeding = pipeline(bytes, entries as unknown as NodeJS.WritableStream);
  feeding.catch(() => {}); // also fails the loop
  let sample: TarSample | undefined;
  let end = 0;
  for await (const entry of entries) {
    entry.resume();
    const { name, type, size } = entry.header;
    if (!(Number.isSafeInteger(size) && size >= 0)) throw new Error('an entry has an invalid size');
    const start = end;
    const contents = entry.offset + recordBytes;
    end = contents + (type === 'directory' ? 0 : Math.ceil(size / recordBytes) * recordBytes);
    const [, key, extension] = (name.length <= maxNameLength && /^((?:.*\/)?[^./]+)\.([^/]+)$/.exec(name)) || [];
    if (type !== 'file' || key === undefined || extension === undefined) {
      if (type !== 'directory') ignore(name.slice(0, maxNameLength));
      continue;
    }
    if (sample?.key !== key) {
      if (sample !== undefined) yield sample;
      sample = { key, start, end, fields: new Map() };
    }
    sample.end = end;
    sample.fields.set(extension.toLowerCase(), [contents, contents + size]);
  }
  await feeding;
  if (sample !== undefined) yield sample;
}
