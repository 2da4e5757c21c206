import { randomUUID } from 'node:crypto';
import type { CompletedPart } from '@aws-sdk/client-s3';
import { parseS3 } from './location.ts';
import type { S3Requests } from './s3-client.ts';
import { type Content, chunksOf } from './storage.ts';
import { codeOf } from './storage-error.ts';

export const maxConcurrentRequests = 4;

/** S3 allows 10,000 parts. They start at 8 MiB and double every 1,000 parts, which covers 7.8 TiB. */
export function partBytes(index: number): number {
  return 2 ** (23 + Math.floor(index / 1000));
}

/**
 * Uploads an object, in parts if it is large. Each part is retried on its own, so `content` is read once.
 * `@aws-sdk/lib-storage` would start again from the first part after an outage.
 */
export async function upload(requests: S3Requests, file: string, content: Content): Promise<void> {
  const object = parseS3(file);
  const parts = partsOf(content);
  try {
    const first = (await parts.next()).value ?? new Uint8Array();
    if (first.length === partBytes(0)) await uploadParts(requests, file, first, parts);
    else await requests.send(file, (s3, options) => s3.putObject({ ...object, Body: first }, options));
  } finally {
    await parts.return(undefined);
  }
}

async function uploadParts(requests: S3Requests, file: string, first: Uint8Array, rest: AsyncIterable<Uint8Array>) {
  const object = parseS3(file);
  const Metadata = { write: randomUUID() };
  const created = await requests.send(file, (s3, options) =>
    s3.createMultipartUpload({ ...object, Metadata }, options),
  );
  const target = { ...object, UploadId: created.UploadId };
  const uploads: Promise<CompletedPart>[] = [];
  const start = (Body: Uint8Array) => {
    const PartNumber = uploads.length + 1;
    const part = requests
      .send(file, (s3, options) => s3.uploadPart({ ...target, PartNumber, Body }, options))
      .then(({ ETag }) => ({ PartNumber, ETag }));
    // The part may fail before it is awaited.
    part.catch(() => {});
    uploads.push(part);
  };
  try {
    start(first);
    for await (const part of rest) {
      await uploads.at(-maxConcurrentRequests);
      start(part);
    }
    const MultipartUpload = { Parts: await Promise.all(uploads) };
    await requests.send(file, (s3, options) => s3.completeMultipartUpload({ ...target, MultipartUpload }, options));
  } catch (error) {
    if (codeOf(error) === 'NoSuchUpload') {
      // An earlier try may have completed the upload and lost the response.
      const head = await requests.send(file, (s3, options) => s3.headObject(object, options)).catch(() => undefined);
      if (head?.Metadata?.['write'] === Metadata.write) return;
    }
    await Promise.allSettled(uploads);
    // The abort is tried only once. During an outage, Storage.abortWrites cleans up the upload later.
    await requests
      .send(file, (s3, options) => s3.abortMultipartUpload(target, options).catch(() => {}))
      .catch(() => {});
    throw error;
  }
}

/** Copies the chunks, since their memory may be reused. Only the last part is smaller than {@link partBytes}. */
async function* partsOf(content: Content): AsyncGenerator<Uint8Array, undefined> {
  let index = 0;
  let part = Buffer.allocUnsafe(partBytes(index));
  let filled = 0;
  for await (const chunk of chunksOf(content)) {
    for (let at = 0; at < chunk.length; ) {
      const slice = chunk.subarray(at, at + part.length - filled);
      part.set(slice, filled);
      filled += slice.length;
      at += slice.length;
      if (filled < part.length) continue;
      yield part;
      part = Buffer.allocUnsafe(partBytes(++index));
      filled = 0;
    }
  }
  if (filled > 0) yield part.subarray(0, filled);
}
