/**
 * The content of a file. A function is called again if the write is retried. A chunk's memory may be reused as soon as
 * the next chunk is requested.
 */
export type Content = readonly Uint8Array[] | (() => Iterable<Uint8Array> | AsyncIterable<Uint8Array>);

export interface Entry {
  kind: 'file' | 'directory' | 'link' | 'pipe' | 'socket' | 'device';
  bytes: number;
  /** The time of the last modification, by the storage's own clock. */
  modifiedMs: number;
  /** Set by an object store. It changes with the content. */
  etag?: string | undefined;
}

/**
 * A file system or an object store. Locations are paths or `s3://` URLs; build them with `joinLocation`.
 *
 * Operations retry transient errors, and fail with `ETIMEDOUT` if they make no progress within the timeout. Errors
 * have a `code`, and only `ENOENT` means that a file is absent. Wrap them with `storageError`.
 */
export interface Storage {
  /** Undefined if absent. Object stores have no entries for directories. */
  stat(location: string): Promise<Entry | undefined>;
  /** Names of the files and subdirectories. Empty if the directory is absent. */
  list(directory: string): Promise<string[]>;
  /** Fills `target` from `offset`. Returns the bytes read, which are fewer only at the end of the file. */
  read(file: string, offset: number, target: Uint8Array): Promise<number>;
  /** Creates or replaces a file of any size atomically and durably, with bounded memory. Creates its directory. */
  write(file: string, content: Content): Promise<void>;
  /** Updates a log file to `content`, whose first `writtenBytes` are already stored. Neither atomic nor durable. */
  extend(file: string, content: Uint8Array, writtenBytes: number): Promise<void>;
  /** Does nothing if the file is absent. */
  remove(file: string): Promise<void>;
  /** Removes the temporary files or multipart uploads of unfinished writes to the files of a directory. */
  abortWrites(directory: string): Promise<void>;
  /** Durably creates a directory, which its parent lists even while it is empty. */
  createDirectory(directory: string): Promise<void>;
  /** Without `recursive`, does nothing unless the directory is empty. */
  removeDirectory(directory: string, options?: { recursive?: boolean }): Promise<void>;
  /** Infinity if unlimited or unknown. */
  freeBytes(directory: string): Promise<number>;
}

/** The file operations for a rank's checkpoint shards. Rank 0 can serve them to ranks that lack its volume. */
export type FileAccess = Pick<Storage, 'stat' | 'read' | 'write'>;

export interface StorageOptions {
  /** How long an operation may make no progress, retries included. Read again when it expires, so it may grow. */
  timeoutMs: () => number;
  /** Called before the first retry of an operation. */
  onRetry?: (message: string) => void;
  /** Whether S3 requests are retried beyond `timeoutMs`, while their errors are transient. */
  outlastsOutage?: () => boolean;
  /** Called after each S3 request, with a message if the request failed transiently and otherwise with undefined. */
  onOutcome?: (problem: string | undefined) => void;
}

export function chunksOf(content: Content): Iterable<Uint8Array> | AsyncIterable<Uint8Array> {
  return typeof content === 'function' ? content() : content;
}
