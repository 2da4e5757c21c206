import { AsyncLocalStorage } from 'node:async_hooks';
import { availableParallelism } from 'node:os';
import { withoutSeed } from '../program/seeded-random.ts';
import { SkipBudget } from './sample-error.ts';

/** Tells the user how the rows of a text dataset were turned into samples. */
export interface DataSummary {
  /** The rows kept, cut and dropped, and the share of padding. */
  message: string;
  /** Set if rows do not fit. */
  warning: string | undefined;
  /** The text of one row, with its labels marked. */
  sample: string | undefined;
}

/** The most sources that a built-in program's `data` may list. */
export const maxSources = 32;

/** The properties of the process that reading data depends on. */
export interface Host {
  env: Readonly<Record<string, string | undefined>>;
  /** Milliseconds since 1970, comparable with the times of files. */
  clock: () => number;
  cores: number;
  /** The memory that the container can still use. */
  availableBytes: () => number;
}

/**
 * The number of rows tokenized so far, or `reading` for any other progress. `waiting` means that loading is blocked on
 * an operation that has its own timeout.
 */
export type DataProgress = number | 'reading' | 'waiting';

/** What the loader offers to dataset functions such as `imageFolder`, which programs call without a context. */
export interface DataScope {
  host: Host;
  /** Skips a corrupt sample while streaming or indexing files. A `getItem` function throws SampleError instead. */
  skip: SkipBudget['skip'];
  /** Logs a warning once per rank. */
  warn: (message: string) => void;
  progress: (progress: DataProgress) => void;
  /** One summary for each text dataset, however often the dataset is opened. */
  summaries: Map<string, DataSummary>;
  /** See {@link sharedAcrossThreads}. */
  shared: Map<string, unknown>;
  /** Class names by label. The first dataset of a program that has classes sets them. */
  classes?: readonly string[] | undefined;
}

const storage = new AsyncLocalStorage<DataScope>();

export function createScope(
  maxSkippedSamples = 0,
  log: (message: string) => void = () => {},
  progress: DataScope['progress'] = () => {},
): DataScope {
  const logged = new Set<string>();
  const warn = (message: string) => {
    if (!logged.has(message)) log(message);
    logged.add(message);
  };
  return {
    host: {
      env: process.env,
      clock: Date.now,
      cores: availableParallelism(),
      availableBytes: () => process.availableMemory(),
    },
    skip: new SkipBudget(maxSkippedSamples, log).skip,
    warn,
    progress,
    summaries: new Map(),
    shared: new Map(),
  };
}

export function withScope<T>(scope: DataScope, body: () => T): T {
  return storage.run(scope, body);
}

/** The scope of the running `data` or `validation.data`. Call this while creating a dataset, and not in `getItem`. */
export function dataScope(): DataScope {
  return storage.getStore() ?? createScope();
}

/**
 * Computes a value, such as an index, once per rank. Loader threads get a structured clone of the value when they call
 * the program's `data` again, so put large values in a SharedArrayBuffer. If `create` is async, await the result.
 */
export function sharedAcrossThreads<T>(key: string, create: () => T): T | Awaited<T> {
  const { shared } = dataScope();
  if (!shared.has(key)) {
    const value = withoutSeed(create);
    shared.set(key, value);
    // Do not cache a rejection. The program may catch the error, and the loader threads must then not receive it.
    if (value instanceof Promise) value.catch(() => shared.delete(key));
  }
  return shared.get(key) as T;
}
