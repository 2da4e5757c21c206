import { AsyncLocalStorage } from 'node:async_hooks';
import { availableParallelism } from 'node:os';
import { withoutSeed } from '../engine/seeded-random.ts';
import type { RowLengths } from '../graph/example.ts';
import { throttled } from '../io/progress.ts';
import type { Length } from './epochs.ts';
import { SkipBudget } from './sample-error.ts';

/** Describes for the user how a dataset was understood, and how its rows were turned into samples. */
export interface DataSummary {
  /** States how many rows were kept, truncated and dropped, and what fraction of the tokens is padding. */
  message: string;
  /** The message for a job whose passes pack the rows, and so leave out their padding. Default: `message`. */
  messageIfPacked?: string;
  /** Reports problems, such as rows that are too long or have no label. */
  warning: string | undefined;
  /** The text of one row, with its labels marked. */
  sample: string | undefined;
}

/** Returns the summaries that hold for a plan. */
export function summariesFor(summaries: readonly DataSummary[], packsRows: boolean): DataSummary[] {
  return summaries.map(({ messageIfPacked, ...summary }) =>
    packsRows && messageIfPacked !== undefined ? { ...summary, message: messageIfPacked } : summary,
  );
}

/** The facts about a job's text from which the job's warnings and advice follow. */
export interface TrainingText {
  /** Whether a dataset has chats that are rendered with the pretrained model's chat template. */
  hasChats?: boolean;
  /** Set for the rows of a built-in program's encoder. */
  rowLengths?: RowLengths | undefined;
  /**
   * The sources whose prompts a built-in program trains as plain text, although the tokenizer has a chat template.
   * `number` counts from 1, and is undefined for the only source. `asChats` is the source in YAML, with the columns
   * that make its rows chats.
   */
  plainSources?: readonly { number: number | undefined; asChats: string }[];
}

/** The maximum number of data sources in the `data` parameter of a built-in program. */
export const maxSources = 32;

export interface Host {
  env: Readonly<Record<string, string | undefined>>;
  /** Milliseconds since 1970, comparable with file timestamps. */
  clock: () => number;
  cores: number;
  availableBytes: () => number;
}

/**
 * The progress of loading data. A number is the count of rows tokenized so far, and `reading` reports any other
 * progress. `waiting` means that loading is blocked on an operation that has its own timeout.
 */
export type DataProgress = number | 'reading' | 'waiting';

/** Context for dataset functions such as `imageFolder`. They get it from AsyncLocalStorage, not from an argument. */
export interface DataScope {
  host: Host;
  /** Skips a corrupt sample while files are streamed or indexed. In `getItem`, throw SampleError instead. */
  skip: SkipBudget['skip'];
  /** Logs a warning once per rank. */
  warn: (message: string) => void;
  progress: (progress: DataProgress) => void;
  /** One summary for each text dataset, even if the dataset is opened several times. */
  summaries: Map<string, DataSummary>;
  /** Set if a `textDataset` renders chats with the pretrained model's chat template. */
  hasChats?: true;
  /** How long the job trains. Loader threads lack it. */
  length?: Length | undefined;
  shared: Map<string, unknown>;
  /** Class names, indexed by label. They come from the first dataset that defines classes. */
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

/** Returns the scope of the running `data` or `validation.data` function. Use it only while creating a dataset. */
export function dataScope(): DataScope {
  return storage.getStore() ?? createScope();
}

/** Adds a line to the job's summary and status, where the user sees it. `warn` only writes to the worker's log. */
export function addSummary(message: string, warning?: string): void {
  dataScope().summaries.set(message, { message, warning, sample: undefined });
}

export function throttledProgress(): DataScope['progress'] {
  const { progress, host } = dataScope();
  return throttled(progress, host.clock);
}

const waitingIntervalMs = 250;

/** Awaits work that has its own timeout. Reports progress meanwhile, so that the data timeout does not expire. */
export async function whileWaiting<T>(answer: Promise<T>): Promise<T> {
  const { progress } = dataScope();
  const timer = setInterval(() => progress('waiting'), waitingIntervalMs);
  try {
    return await answer;
  } finally {
    clearInterval(timer);
  }
}

/**
 * Computes a value, such as an index, only once per rank. Each loader thread runs the program's `data` function again.
 * In those threads, this function skips `create` and returns a structured clone of the value. To avoid copies, put
 * large values in a SharedArrayBuffer. If `create` is async, await the result.
 */
export function sharedAcrossThreads<T>(key: string, create: () => T): T | Awaited<T> {
  const { shared } = dataScope();
  if (!shared.has(key)) {
    const value = withoutSeed(create);
    shared.set(key, value);
    // Do not cache a rejected promise. If the program has caught the error, loader threads must not receive it again.
    if (value instanceof Promise) value.catch(() => shared.delete(key));
  }
  return shared.get(key) as T;
}
