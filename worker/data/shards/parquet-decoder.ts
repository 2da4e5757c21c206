import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import type { FileMetaData } from 'hyparquet';

export interface DecodeRequest {
  sizeBytes: number;
  columns: string[];
  /** Has exactly one row group. */
  metadata: FileMetaData;
  /** Its column chunks, which are transferred. */
  ranges: { start: number; bytes: ArrayBuffer }[];
}

export type DecodeResponse = { rows: unknown[] } | { error: string };

let thread: Worker | undefined;
let idle = Promise.resolve();

/**
 * Decodes one row group at a time on a thread that can be terminated: hyparquet trusts the run lengths in a page, so a
 * few corrupt bytes can keep it looping indefinitely.
 */
export function decodeRowGroup(request: DecodeRequest): Promise<unknown[]> {
  const rows = idle.then(() => decode(request));
  idle = rows.then(ignore, ignore);
  return rows;
}

function ignore(): void {}

/** A generous limit. It is in CPU time, so that a busy host does not make valid data corrupt. */
function cpuLimitMs({ row_groups: [group] }: FileMetaData): number {
  const costs = group?.columns.map(
    ({ meta_data: chunk }) => Number(chunk?.total_uncompressed_size) / 2000 + Number(chunk?.num_values) / 100,
  );
  return Math.ceil(2000 + (costs?.reduce((sum, cost) => sum + cost, 0) || 0));
}

async function decode(request: DecodeRequest): Promise<unknown[]> {
  // Flags of the process, such as --input-type, may be invalid for a thread.
  thread ??= new Worker(new URL('./parquet-thread.ts', import.meta.url), { name: 'parquet', execArgv: [] });
  const worker = thread;
  const limitMs = cpuLimitMs(request.metadata);
  const exceeded = Promise.withResolvers<never>();
  let startedMs: number | undefined;
  const check = ({ user }: NodeJS.CpuUsage) => {
    startedMs ??= user / 1000;
    if (user / 1000 - startedMs > limitMs) exceeded.reject(new Error(`decoding exceeded ${limitMs} ms of CPU time`));
  };
  const watchdog = setInterval(() => void worker.cpuUsage().then(check, ignore), 200);
  let response: DecodeResponse;
  try {
    worker.postMessage(
      request,
      request.ranges.map(({ bytes }) => bytes),
    );
    [response] = await Promise.race([once(worker, 'message'), exceeded.promise]);
  } catch (error) {
    thread = undefined;
    await worker.terminate();
    throw error;
  } finally {
    clearInterval(watchdog);
    worker.unref();
  }
  if ('error' in response) throw new Error(response.error);
  return response.rows;
}
