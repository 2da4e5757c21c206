import { parseOptional } from '@hayate/crds/optional-input.ts';
import { z } from 'zod';
import { type TrainedRows, unknownTrainedRows } from '../data/plan/trained-rows.ts';
import { joinLocation } from '../io/storage/location.ts';
import { type ReadableFile, readBytes } from '../io/storage/readable-file.ts';
import type { FileAccess } from '../io/storage/storage.ts';
import { failedTo } from '../io/storage/storage-error.ts';
import { withFile } from './file.ts';
import { type JobLocation, jobDirectory } from './job-directory.ts';

/* The file has a line of JSON, and then `count` hashes as little-endian float64, in ascending order. */

const fileName = 'trained-rows.bin';
const maxHeaderBytes = 1 << 20;

const headerSchema = z.object({
  version: z.literal(1),
  count: z.int().min(0),
  isComplete: z.boolean(),
  folders: z.array(z.string()),
});

/** @throws StorageError */
export async function writeTrainedRows(job: JobLocation, { hashes, ...rows }: TrainedRows, storage: FileAccess) {
  const header: z.output<typeof headerSchema> = { version: 1, count: hashes.length, ...rows };
  const bytes = new Uint8Array(hashes.buffer, hashes.byteOffset, hashes.byteLength);
  await storage
    .write(joinLocation(jobDirectory(job), fileName), [Buffer.from(`${JSON.stringify(header)}\n`), bytes])
    .catch(failedTo('write the hashes of the trained rows', jobDirectory(job)));
}

/** A file that is missing or damaged gives {@link unknownTrainedRows}. Throws StorageError. */
export async function readTrainedRows(job: JobLocation, storage: FileAccess): Promise<TrainedRows> {
  const read = await withFile(joinLocation(jobDirectory(job), fileName), storage, decode);
  return 'hashes' in read ? read : unknownTrainedRows;
}

async function decode(file: ReadableFile): Promise<TrainedRows> {
  const start = await readBytes(file, 0, Math.min(file.bytes, maxHeaderBytes));
  const headerBytes = start.indexOf('\n') + 1;
  const header = headerSchema.safeParse(parseOptional(start.toString('utf8', 0, headerBytes))).data;
  if (header === undefined || file.bytes !== headerBytes + 8 * header.count) return unknownTrainedRows;
  const hashes = new Float64Array(header.count);
  const readCount = header.count === 0 ? 0 : await file.read(headerBytes, new Uint8Array(hashes.buffer));
  if (readCount < hashes.byteLength) return unknownTrainedRows;
  return { hashes, folders: header.folders, isComplete: header.isComplete };
}
