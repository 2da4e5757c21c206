/** When a job that has lost workers saves next, unless a regular checkpoint comes first. See checkpoint/losses.ts. */
export interface ExtraCheckpoint {
  /** The training time between the latest checkpoint and this one. */
  intervalSeconds: number;
  /** A checkpoint's pause and its write, or 0 if none has been measured. */
  costSeconds: number;
}

/** The training loop's position at the end of the step after which it could save. */
export interface Position {
  sinceCheckpointSeconds: number;
  /** The time until the job's settings ask for a checkpoint. */
  untilRegularSeconds: number;
}

/** A write may take this much longer than the measured one without delaying a regular checkpoint. */
const writeMargin = 1.5;

/** Both kinds of checkpoints share a buffer, so an extra one is left out if it would delay a regular one. */
export function isExtraDue({ intervalSeconds, costSeconds }: ExtraCheckpoint, position: Position): boolean {
  const { sinceCheckpointSeconds, untilRegularSeconds } = position;
  return sinceCheckpointSeconds >= intervalSeconds && untilRegularSeconds > writeMargin * costSeconds;
}
