/** Exit codes that tell the operator why a worker terminated. The restart policy depends on them. */
export const exitCodes = {
  done: 0,
  configuration: 2,
  program: 3,
  peerLost: 10,
  allReduceTimeout: 11,
  outOfMemory: 12,
  nonFinite: 14,
  engineMissing: 15,
  fenced: 16,
  storage: 17,
  deviceFailed: 18,
  noSpace: 19,
  dataUnavailable: 20,
  dataFailed: 21,
  credentials: 22,
  networkFailed: 23,
  terminated: 143,
} as const;

/** Why a worker terminated: a key of {@link exitCodes}, `killed` for a signal, or `unknown` for any other exit code. */
export type FailureClass = keyof typeof exitCodes | 'killed' | 'unknown';

/** The termination reason of a worker that exits with `networkFailed` because its own network link is down. */
export const linkDown = 'LinkDown';

/** Whether the untrusted string `word` is a failure class other than `done`. */
export function isFailure(word: string): word is Exclude<FailureClass, 'done'> {
  return word !== 'done' && Object.hasOwn(failureMessages, word);
}

/**
 * Classifies a container exit code. Container runtimes report a process killed by signal n as 128 + n. The code 143
 * (SIGTERM) is classified as `terminated` and not as `killed`, because the termination was requested.
 */
export function failureClass(exitCode: number): FailureClass {
  for (const [name, code] of Object.entries(exitCodes)) {
    if (code === exitCode) return name as keyof typeof exitCodes;
  }
  return exitCode > 128 ? 'killed' : 'unknown';
}

/** The failure classes that are not retried, because the same input would fail again. */
export const permanentClasses: ReadonlySet<FailureClass> = new Set<FailureClass>([
  'configuration',
  'program',
  'nonFinite',
  'engineMissing',
]);

/**
 * How far each failure class is from the root cause. A class with distance 0 can be the root cause. Higher distances
 * are more likely consequences: for example, one rank's program error makes another rank fail with `peerLost`.
 */
export const causeDistances: Readonly<Record<FailureClass, number>> = {
  peerLost: 3,
  allReduceTimeout: 2,
  networkFailed: 2,
  fenced: 2,
  terminated: 1,
  done: 0,
  configuration: 0,
  program: 0,
  outOfMemory: 0,
  nonFinite: 0,
  engineMissing: 0,
  storage: 0,
  deviceFailed: 0,
  noSpace: 0,
  dataUnavailable: 0,
  dataFailed: 0,
  credentials: 0,
  killed: 0,
  unknown: 0,
};

export const failureMessages: Readonly<Record<FailureClass, string>> = {
  done: 'finished',
  configuration: 'the configuration is invalid; correct the manifest and apply it again',
  program: 'the training program failed, and would fail again; correct it, its parameters or its data',
  peerLost: 'lost a peer; another rank failed first',
  allReduceTimeout: 'an all-reduce did not finish within communication.timeoutSeconds',
  networkFailed: 'could not reach the other ranks through the network of the all-reduce, although none had failed',
  outOfMemory: 'ran out of device memory; set a lower memory.budget or training.microBatchSize, or use more workers',
  nonFinite: 'the loss or a gradient became NaN or infinite; lower the learning rate or check the data',
  engineMissing: 'the compute engine or the requested GPU is unavailable on this worker',
  fenced: 'belongs to a stale attempt',
  deviceFailed: 'hit an engine error during a step, such as a lost GPU',
  storage: 'could not read or write its checkpoints; check the storage or change checkpoint.directory',
  noSpace: 'has no space for its checkpoints; free space on their volume or enlarge it',
  dataUnavailable: 'could not read its data; check that the data source is reachable and fast enough',
  dataFailed: 'data of the training program threw an error; check the data source and the program',
  credentials: "could not use the job's Secret; the next attempt gets a new one",
  terminated: 'was terminated on request',
  killed: 'was killed by a signal',
  unknown: 'exited with an unknown exit code',
};
