/** Prints why a test command cannot run. Returns 77, Automake's exit code for a skipped test, which .ci/run reports. */
export function skipCommand(reason: string): number {
  console.error(`skipped: ${reason}`);
  return 77;
}
