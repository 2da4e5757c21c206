/** Prints why a test command cannot run. Returns 77, Automake's exit code for a skipped test, which .ci/run reports. */
export function skipCommand(reason: string): number {
  console.error(`skipped: ${reason}`);
  return 77;
}

/** Skips the current test or suite, and prints the reason, which mocha's `skip` does not take. */
export function skipTest(context: Mocha.Context, reason: string): never {
  console.log(`      skipped: ${reason}`);
  context.skip();
}
