import { type ChildProcess, fork } from 'node:child_process';
import type { Socket } from 'node:net';
import { fileURLToPath } from 'node:url';
import type { FileMetaData } from 'hyparquet';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';

/** The part of a Parquet file's metadata that is needed to read `columns`. */
export interface Footer {
  sizeBytes: number;
  /** The requested columns. The file may lack some of them. */
  columns: string[];
  allColumns: string[];
  /** The names of the classes of each column that `datasets` has written as a `ClassLabel`. */
  classNames: Map<string, string[]>;
  metadata: FileMetaData;
}

export interface FooterTask {
  kind: 'footer';
  sizeBytes: number;
  bytes: Uint8Array;
  selected: readonly string[] | undefined;
}

export interface RowGroupTask extends Footer {
  /** `metadata` has exactly one row group. */
  kind: 'rowGroup';
  ranges: { start: number; bytes: Uint8Array }[];
}

export interface DecodeLimits {
  /** How much the decoder's resident memory may grow. */
  memoryBytes: number;
  /** Limits CPU time instead of wall time, so that valid data is not reported as corrupt on a busy host. */
  cpuMs: number;
  /**
   * Limits the size of the result. `memoryBytes` is not enough for this, because a dictionary-encoded column can expand
   * to far more bytes than the decoder holds in memory.
   */
  resultBytes: number;
}

export interface DecodeRequest {
  task: FooterTask | RowGroupTask;
  limits: DecodeLimits;
}

/** The result arrives in parts, so that it is never serialized as a whole. */
export type DecodeResponse = { values: unknown[]; isLast: boolean } | { error: string };

let decoder: ChildProcess | undefined;
let idle = Promise.resolve();

/**
 * Decodes a Parquet footer or row group in a child process, one request at a time. The process is killed if it exceeds
 * the limits. This is needed because hyparquet trusts the lengths in a file, so a corrupt file can make it loop or
 * allocate gigabytes. A thread is not enough, because V8 aborts the whole process if one allocation is too large.
 * @throws DataUnavailableError if the child process dies without exceeding a limit. Any other error means corrupt data.
 */
export function decodeParquet(request: DecodeRequest): Promise<unknown[]> {
  const values = idle.then(() => decode(request));
  idle = values.then(ignore, ignore);
  return values;
}

function ignore(): void {}

function start(): ChildProcess {
  const { NODE_COMPILE_CACHE, LD_LIBRARY_PATH } = process.env;
  const child = fork(fileURLToPath(new URL('./parquet-process.ts', import.meta.url)), {
    env: { NODE_COMPILE_CACHE, LD_LIBRARY_PATH },
    execArgv: ['--no-warnings', '--max-old-space-size=4096'],
    serialization: 'advanced',
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  const forget = () => {
    if (decoder === child) decoder = undefined;
  };
  return child.on('error', forget).on('exit', forget);
}

/** Unrefs the decoder process while it is idle, so that the parent can exit. The decoder then exits too. */
function setActive(child: ChildProcess, isActive: boolean): void {
  for (const handle of [child, child.channel, child.stderr as Socket | null]) handle?.[isActive ? 'ref' : 'unref']();
}

async function decode(request: DecodeRequest): Promise<unknown[]> {
  decoder ??= start();
  const child = decoder;
  const { promise, resolve, reject } = Promise.withResolvers<unknown[]>();
  const parts: unknown[][] = [];
  let stderr = '';
  const onStderr = (text: Buffer) => {
    stderr = (stderr + text.toString()).slice(0, 4000);
  };
  const onMessage = (response: DecodeResponse) => {
    if ('error' in response) return reject(new Error(response.error));
    parts.push(response.values);
    if (response.isLast) resolve(parts.flat());
  };
  const lost = (why: string) => reject(new DataUnavailableError(`the Parquet decoder failed: ${why}`, {}));
  const onError = ({ message }: Error) => lost(message);
  const onClose = (code: number | null, signal: string | null) => {
    const exceeded = /^decoding exceeded.*/m.exec(stderr)?.[0];
    if (exceeded !== undefined) reject(new Error(exceeded));
    else if (/out of memory|invalid (size|array length)/i.test(stderr)) reject(new Error('decoding ran out of memory'));
    else lost(`it ended with ${signal ?? `exit code ${code}`}; check the memory limit of the worker. ${stderr}`.trim());
  };
  child.on('message', onMessage).on('error', onError).on('close', onClose).stderr?.on('data', onStderr);
  setActive(child, true);
  try {
    // Ignore a send error. It means that the child process has exited, and `onClose` reports why.
    child.send(request, ignore);
    return await promise;
  } finally {
    child.off('message', onMessage).off('error', onError).off('close', onClose).stderr?.off('data', onStderr);
    setActive(child, false);
  }
}
