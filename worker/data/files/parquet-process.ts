import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { brotliDecompressSync, gunzipSync, zstdDecompressSync } from 'node:zlib';
import { type Compressors, parquetMetadata, parquetReadObjects, parquetSchema } from 'hyparquet';
import { formatBytes } from '../../format.ts';
import type { DecodeRequest, DecodeResponse, Footer, FooterTask, RowGroupTask } from './parquet-decoder.ts';

const watchdog = new Worker(new URL('./parquet-watchdog.ts', import.meta.url));

const bounded =
  (decompress: (input: Uint8Array, options: { maxOutputLength: number }) => Uint8Array) =>
  (input: Uint8Array, length: number) =>
    new Uint8Array(decompress(input, { maxOutputLength: Math.max(1, length) }));

/** Decompressors from node:zlib. Snappy is not listed, because hyparquet has its own Snappy decoder. */
const zlibCodecs: Compressors = {
  GZIP: bounded(gunzipSync),
  BROTLI: bounded(brotliDecompressSync),
  ZSTD: bounded(zstdDecompressSync),
};

async function lz4Codecs(): Promise<Compressors> {
  const { compressors } = await import('hyparquet-compressors');
  // The dictionary page of a column without values is empty, and the library cannot decode that.
  const codec = (name: 'LZ4' | 'LZ4_RAW') => (input: Uint8Array, length: number) =>
    length === 0 ? new Uint8Array() : compressors[name]!(input, length);
  return { LZ4: codec('LZ4'), LZ4_RAW: codec('LZ4_RAW') };
}

function decodeFooter({ bytes, sizeBytes, selected }: FooterTask): Footer {
  const metadata = parquetMetadata(new Uint8Array(bytes).buffer);
  const allColumns = parquetSchema(metadata).children.map(({ element }) => element.name);
  const columns = new Set(selected ?? allColumns);
  const classNames = classNamesOf(metadata.key_value_metadata?.find(({ key }) => key === 'huggingface')?.value);
  delete metadata.key_value_metadata;
  for (const group of metadata.row_groups) {
    group.columns = group.columns.filter(({ meta_data }) => columns.has(meta_data?.path_in_schema[0] ?? ''));
    for (const { meta_data } of group.columns) delete meta_data?.statistics;
  }
  return { sizeBytes, columns: [...columns], allColumns, classNames, metadata };
}

/** Reads the metadata of `datasets`, such as `{"info": {"features": {"label": {"names": ["neg", "pos"]}}}}`. */
function classNamesOf(json = '{}'): Footer['classNames'] {
  const features: Record<string, { names?: unknown; feature?: { names?: unknown } } | null> =
    JSON.parse(json)?.info?.features ?? {};
  const classNames: Footer['classNames'] = new Map();
  for (const [column, described] of Object.entries(features)) {
    // A list of classes has its names in `feature`.
    const names = described?.names ?? described?.feature?.names;
    if (Array.isArray(names)) classNames.set(column, names.map(String));
  }
  return classNames;
}

async function decodeRows({ sizeBytes, metadata, columns, ranges }: RowGroupTask): Promise<unknown[]> {
  // hyparquet may request one byte range that spans several column chunks. Fill the gaps between chunks with zeros.
  const slice = (from: number, to = sizeBytes) => {
    const result = new Uint8Array(to - from);
    for (const { start, bytes } of ranges.filter((range) => range.start < to))
      result.set(bytes.subarray(Math.max(0, from - start), to - start), Math.max(0, start - from));
    return result.buffer;
  };
  const isLz4 = metadata.row_groups[0]?.columns.some(({ meta_data }) => meta_data?.codec.startsWith('LZ4'));
  const compressors = { ...(isLz4 && (await lz4Codecs())), ...zlibCodecs };
  const file = { byteLength: sizeBytes, slice };
  // Without `utf8: false`, binary columns would be decoded as text.
  return await parquetReadObjects({ file, metadata, columns, compressors, utf8: false });
}

/**
 * Estimates the memory that `value` will take in the parent process. If a value occurs several times, each occurrence
 * is counted, because the parent gets a separate copy of each.
 */
function bytesOf(value: unknown): number {
  if (typeof value === 'string') return 8 + value.length;
  if (typeof value !== 'object' || value === null) return typeof value === 'bigint' ? 24 : 8;
  if (ArrayBuffer.isView(value)) return 96 + value.byteLength;
  let bytes = 32;
  for (const each of Array.isArray(value) ? value : Object.values(value)) bytes += bytesOf(each);
  return bytes;
}

const send = (response: DecodeResponse) => new Promise((resolve) => process.send?.(response, resolve));
const partBytes = 8 << 20;

async function serve({ task, limits }: DecodeRequest): Promise<void> {
  const values = task.kind === 'footer' ? [decodeFooter(task)] : await decodeRows(task);
  const ends: number[] = [];
  let total = 0;
  let sent = 0;
  for (const [at, value] of values.entries()) {
    total += bytesOf(value);
    if (total > limits.resultBytes) throw new RangeError(`it decodes to more than ${formatBytes(limits.resultBytes)}`);
    if (total - sent < partBytes) continue;
    ends.push(at + 1);
    sent = total;
  }
  for (const [at, end] of [...ends, values.length].entries())
    await send({ values: values.slice(ends[at - 1] ?? 0, end), isLast: at === ends.length });
}

let idle = Promise.resolve();
process.on('message', (request: DecodeRequest) => {
  // Serve requests one at a time. A new request may arrive while the previous response is still being sent.
  idle = idle.then(async () => {
    watchdog.postMessage(request.limits);
    await once(watchdog, 'message');
    await serve(request).catch((error: unknown) => send({ error: String(error).slice(0, 1000) }));
    watchdog.postMessage(null);
  });
});
process.on('disconnect', () => process.exit());
// Ignore unhandled rejections. If several columns fail to decode, hyparquet handles only the first column's error.
process.on('unhandledRejection', () => {});
// Ignore stop signals. They reach the whole process group, but the parent worker needs data until it has stopped.
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => {});
