/**
 * A GPU may have two passes queued, and its peers may wait for both. A limit that detects a hang is therefore at least
 * this many passes long. communicator.cc and the alert HayateJobStalled repeat the number.
 */
const passesPerLimit = 3;

/** A timer of Node or of the addon cannot be longer. */
const maxLimitSeconds = Math.floor((2 ** 31 - 1) / 1000);

/**
 * Returns the limit that detects a hang of a job whose longest pass takes `passSeconds`.
 * @param settingSeconds the limit of a job with short passes
 */
export function hangLimitSeconds(settingSeconds: number, passSeconds = 0): number {
  // The operator reads the pass from a job's status, which may hold any text. NaN then counts as 0.
  return Math.max(settingSeconds, Math.min(passesPerLimit * passSeconds || 0, maxLimitSeconds));
}
