import { parentPort } from 'node:worker_threads';
import { brotliDecompressSync, gunzipSync, zstdDecompressSync } from 'node:zlib';
import { type Compressors, parquetReadObjects } from 'hyparquet';
import type { DecodeRequest, DecodeResponse } from './parquet-decoder.ts';

const bounded =
  (decompress: (input: Uint8Array, options: { maxOutputLength: number }) => Uint8Array) =>
  (input: Uint8Array, length: number) =>
    new Uint8Array(decompress(input, { maxOutputLength: Math.max(1, length) }));

/** hyparquet itself decodes Snappy. */
const zlibCodecs: Compressors = {
  GZIP: bounded(gunzipSync),
  BROTLI: bounded(brotliDecompressSync),
  ZSTD: bounded(zstdDecompressSync),
};

async function decode({ sizeBytes, metadata, columns, ranges }: DecodeRequest): Promise<DecodeResponse> {
  // hyparquet may request several column chunks at once, together with the gaps between them.
  const slice = (from: number, to = sizeBytes) => {
    const result = new Uint8Array(to - from);
    for (const { start, bytes } of ranges.filter((range) => range.start < to))
      result.set(new Uint8Array(bytes).subarray(Math.max(0, from - start), to - start), Math.max(0, start - from));
    return result.buffer;
  };
  const isLz4 = metadata.row_groups[0]?.columns.some(({ meta_data }) => meta_data?.codec.startsWith('LZ4'));
  const compressors = { ...(isLz4 && (await import('hyparquet-compressors')).compressors), ...zlibCodecs };
  const file = { byteLength: sizeBytes, slice };
  // Without `utf8: false`, binary columns would be decoded as text.
  return { rows: await parquetReadObjects({ file, metadata, columns, compressors, utf8: false }) };
}

parentPort?.on('message', (request: DecodeRequest) => {
  void decode(request)
    .catch((error: unknown): DecodeResponse => ({ error: String(error) }))
    .then((response) => parentPort?.postMessage(response));
});
